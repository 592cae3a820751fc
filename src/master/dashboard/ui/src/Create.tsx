// Applies any number of YAML documents, as `kubectl apply --server-side` does, after a dry run.

import { useState } from "preact/hooks";
import { ApiError, call, ignoring, sleep, withQuery, type KubeObject } from "./api";
import { Code } from "./Code";
import { useDraft } from "./drafts";
import { useTask } from "./forms";
import { editable, write, type Written } from "./manifests";
import { Badge, Card, counted, ObjectLink, Problem, Table, type Tone } from "./parts";
import { apiPath, byKind, loadResources } from "./resources";
import { namespace } from "./router";
import { parseDocuments } from "./yaml";

const SAMPLE =
  "# Paste one or more objects, separated by ---\napiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: example\ndata:\n  key: value\n";
/** How often discovery is read again for a kind that the same text defines. */
const DISCOVERY_TRIES_MAX = 20;
const DISCOVERY_INTERVAL_MS = 500;
/** Other objects need these, wherever they stand in the text. */
const FIRST_KINDS = ["Namespace", "CustomResourceDefinition", "PriorityClass", "RuntimeClass", "ServiceAccount", "ClusterRole", "Role"];
/** Up to this many new objects are shown unfolded. */
const UNFOLDED_MAX = 3;
const OUTCOMES = {
  create: ["Will be created", ""],
  change: ["Will be changed", "warn"],
  unchanged: ["Unchanged", ""],
  created: ["Created", "good"],
  changed: ["Changed", "good"],
  failed: ["Refused", "bad"],
} satisfies Record<string, [string, Tone]>;

interface Step extends Partial<Written> {
  object: KubeObject;
  outcome: keyof typeof OUTCOMES;
}

/** A FileReader follows a byte order mark, as that of PowerShell's UTF-16. */
async function textOf(file: File): Promise<string> {
  const reader = new FileReader();
  reader.readAsText(file);
  await new Promise((resolve) => (reader.onloadend = resolve));
  if (reader.error) throw reader.error;
  const text = reader.result as string;
  if (text.includes("\ufffd")) throw new Error(`${file.name} has bytes that are not text. Save it as UTF-8.`);
  return text;
}

async function objectsIn(text: string): Promise<KubeObject[]> {
  const objects = (await parseDocuments(text)).flatMap((document, index) => {
    const all = /List$/.test(document.kind) && Array.isArray(document.items) ? document.items : [document];
    for (const object of all) {
      const { name, generateName } = object?.metadata ?? {};
      const fields = { apiVersion: object?.apiVersion, kind: object?.kind, "metadata.name": name ?? generateName };
      const missing = Object.entries(fields).find(([, value]) => typeof value !== "string" || !value);
      if (missing) throw new Error(`Document ${index + 1} has no ${missing[0]}. Each object needs apiVersion, kind and metadata.name.`);
    }
    return all;
  });
  if (!objects.length) throw new Error("The text has no objects.");
  const names = objects
    .filter(({ metadata }) => metadata.name)
    .map((o) => `${o.kind} ${namespaceOf(o)}/${o.metadata.name} (${o.apiVersion})`);
  const twice = names.find((name, index) => names.indexOf(name) !== index);
  if (twice) throw new Error(`The text has the ${twice} twice, and the second would replace the first. Remove one.`);
  const rank = ({ kind }: KubeObject) => [...FIRST_KINDS, kind].indexOf(kind);
  return objects.sort((a, b) => rank(a) - rank(b));
}

const namespaceOf = (object: KubeObject) => object.metadata.namespace || namespace() || "default";
const resourceOf = (object: KubeObject) => byKind(object.apiVersion!, object.kind!);

async function apply(object: KubeObject, isDryRun: boolean): Promise<Step> {
  const resource = resourceOf(object);
  if (!resource) throw new Error(`The cluster has no kind ${object.kind} in ${object.apiVersion}. Check the spelling, or install its CRD.`);
  const path = apiPath({ ...resource, apiVersion: object.apiVersion! }, namespaceOf(object), object.metadata.name);
  const before = object.metadata.name ? await call(path).catch(ignoring(404)) : undefined;
  // The review has named the managers that lose fields.
  const written = object.metadata.name
    ? await write(withQuery(path, { force: true }), "PATCH", "apply-patch+yaml", object, isDryRun, before)
    : await write(path, "POST", "json", object, isDryRun);
  if (before && editable(before) === editable(written.after)) return { object, ...written, outcome: "unchanged" };
  return { object, ...written, outcome: before ? (isDryRun ? "change" : "changed") : isDryRun ? "create" : "created" };
}

function failure(object: KubeObject, { message }: Error): Step {
  return { object, outcome: "failed", notices: [message] };
}

const defines = (definition: KubeObject, { apiVersion, kind }: KubeObject) =>
  definition.kind === "CustomResourceDefinition" &&
  definition.spec?.names?.kind === kind &&
  apiVersion!.startsWith(`${definition.spec.group}/`);

/** A dry run stores nothing, so it cannot check an object that needs an earlier one. */
async function review(objects: KubeObject[]): Promise<Step[]> {
  await loadResources(namespace());
  const steps: Step[] = [];
  for (const object of objects) {
    const created = steps.filter((step) => step.outcome === "create").map((step) => step.object);
    const deferred = (error: Error): Step => {
      const isRefusal = error instanceof ApiError && [403, 404].includes(error.code);
      const isMissing = ({ kind, metadata }: KubeObject) =>
        kind === "Namespace"
          ? metadata.name === namespaceOf(object) && (error as ApiError).code === 404
          : [`"${metadata.name}" not found`, `no ${kind} with name ${metadata.name} `].some((text) => error.message.includes(text));
      const needed = created.find((other) => defines(other, object) || (isRefusal && isMissing(other)));
      if (!needed) return failure(object, error);
      return { object, outcome: "create", notices: [`Checked once the ${needed.kind} ${needed.metadata.name} exists.`] };
    };
    steps.push(await apply(object, true).catch(deferred));
  }
  return steps;
}

async function applyAll(steps: Step[], report: (steps: Step[]) => void) {
  const all = [...steps];
  for (const [index, { object }] of steps.entries()) {
    for (let tries = 0; !resourceOf(object) && tries < DISCOVERY_TRIES_MAX; tries++) {
      await sleep(DISCOVERY_INTERVAL_MS);
      await loadResources(namespace());
    }
    all[index] = await apply(object, false).catch((error) => failure(object, error));
    report([...all]);
  }
  return all;
}

function Steps({ steps }: { steps: Step[] }) {
  const rows = steps.map(({ object, after, outcome, notices = [] }) => {
    const { name, generateName } = object.metadata as any;
    const [text, tone] = OUTCOMES[outcome];
    const exists = after && outcome !== "create";
    return [
      exists ? (
        <ObjectLink to={{ apiVersion: object.apiVersion, kind: object.kind!, ...after.metadata }} />
      ) : (
        `${object.kind} ${name ?? generateName}`
      ),
      resourceOf(object)?.namespaced === false ? "" : namespaceOf(object),
      <Badge tone={tone}>{text}</Badge>,
      <span class="message">{notices.join(" ")}</span>,
    ];
  });
  const created = steps.filter(({ outcome }) => outcome === "create");
  return (
    <div class="cards">
      <Card wide title={counted(steps.length, "object")}>
        <Table titles={["Object", "Namespace", "Result", "Details"]} rows={rows} />
      </Card>
      {steps.map(({ object, before, after, outcome }) => {
        const title = `Changes to ${object.kind} ${object.metadata.name}`;
        return (
          outcome === "change" && (
            <Card wide title={title}>
              <Code label={title} original={editable(before!)} text={editable(after!)} />
            </Card>
          )
        );
      })}
      {created.length > 0 && (
        <Card wide title="New objects">
          {created.map(({ object, after }) => (
            <details open={created.length <= UNFOLDED_MAX}>
              <summary>
                {object.kind} {(after ?? object).metadata.name}
                {after && <span class="quiet">, with its defaults</span>}
              </summary>
              <pre>{editable(after ?? object).replace(/^ {2}uid: .*\n/m, "")}</pre>
            </details>
          ))}
        </Card>
      )}
    </div>
  );
}

export default function Create() {
  const [draft, setDraft] = useDraft<string>("the text in Create", { path: ["create"] });
  /** The text that would be no loss. */
  const [saved, setSaved] = useState(SAMPLE);
  const text = draft ?? saved;
  const setText = (changed: string) => setDraft(changed === saved ? undefined : changed);
  const [steps, setSteps] = useState<Step[]>();
  const [isApplied, setApplied] = useState(false);
  const task = useTask();
  const count = (...outcomes: Step["outcome"][]) => steps!.filter((step) => outcomes.includes(step.outcome)).length;
  const open = (files: File[]) => task.start(async () => setText((await Promise.all(files.map(textOf))).join("\n---\n")));
  const finish = (results: Step[]) => {
    setApplied(true);
    if (results.some(({ outcome }) => outcome === "failed")) return;
    setSaved(text);
    setDraft(undefined);
  };
  const back = () => {
    setSteps(undefined);
    setApplied(false);
  };
  const status = () => {
    if (isApplied) return `${count("created")} created, ${count("changed")} changed, ${count("failed")} refused.`;
    if (count("failed")) return "Nothing was changed. Correct what was refused first.";
    return count("create", "change") ? "" : "Nothing would change.";
  };
  return (
    <>
      <h1>Create</h1>
      <div class="title">
        {steps ? (
          <>
            <button disabled={task.isBusy} onClick={back}>
              Back to the editor
            </button>
            <button
              class="primary"
              hidden={isApplied}
              disabled={task.isBusy || !!status()}
              onClick={() => task.start(() => applyAll(steps, setSteps).then(finish))}
            >
              Apply
            </button>
            <span role="status">{task.isBusy ? "Working…" : status()}</span>
          </>
        ) : (
          <>
            <button
              class="primary"
              disabled={task.isBusy}
              onClick={() => task.start(async () => setSteps(await review(await objectsIn(text))))}
            >
              Review changes
            </button>
            <label class="button">
              Open files
              <input
                type="file"
                multiple
                accept=".yaml,.yml,.json"
                onChange={({ currentTarget }) => currentTarget.files!.length && open([...currentTarget.files!])}
              />
            </label>
            {draft !== undefined && <button onClick={() => setDraft(undefined)}>Discard</button>}
            <span class="quiet">Objects without a namespace go to {namespace() || "default"}.</span>
          </>
        )}
      </div>
      <Problem text={task.error} />
      {steps ? <Steps steps={steps} /> : <Code text={text} onChange={setText} />}
    </>
  );
}
