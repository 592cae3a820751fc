// The changes that `kontiki history` lists: a timeline, and those of one object.

import { useState } from "preact/hooks";
import { withQuery } from "./api";
import { Code } from "./Code";
import { usePoll } from "./live";
import { age, Badge, ObjectLink, Problem, type Tone } from "./parts";
import { href, route } from "./router";
import { toYaml } from "./yaml";

interface FieldChange {
  path: string;
  before?: unknown;
  after?: unknown;
}

interface Change {
  revision: number;
  time: string;
  user: string;
  client: string;
  verb: "create" | "update" | "delete";
  cause?: number;
  apiVersion: string;
  kind: string;
  resource: string;
  namespace: string;
  name: string;
  fields?: FieldChange[];
  isErased?: boolean;
}

interface HistoryPage {
  changes: Change[];
  next?: number;
  completeSince?: string;
}

const VERBS: Record<Change["verb"], [string, Tone]> = { create: ["created", "good"], update: ["changed", ""], delete: ["deleted", "bad"] };
const HISTORY_PATH = "/kontiki/v1/history";
const POLL_MS = 5000;
const ONE_LINE_LENGTH_MAX = 120;

const timeText = (time: string) => time.replace(/\.\d+/, "");
const valueText = (value: unknown) => (value === undefined ? "" : typeof value === "string" ? value : toYaml(value).trimEnd());
/** Names of roles and the like may have any character. */
const shellWord = (word: string) => (/^[\w./:-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

function undoCommand({ apiVersion, resource, namespace, name, time }: Change): string {
  // A microsecond earlier, as another change may have been in the same second.
  const [, second, fraction = ""] = time.match(/(.*?)(?:\.(\d+))?Z/)!;
  const micros = Date.parse(`${second}Z`) * 1000 + Number(fraction.padEnd(6, "0")) - 1;
  const before = new Date(Math.floor(micros / 1000)).toISOString().replace("Z", `${String(micros % 1000).padStart(3, "0")}Z`);
  const group = apiVersion.includes("/") ? `.${apiVersion.split("/")[0]}` : "";
  return `kontiki undo ${shellWord(`${resource}${group}/${name}`)}${namespace && ` -n ${namespace}`} --to ${before}`;
}

function Field({ field }: { field: FieldChange }) {
  const [isOpen, setOpen] = useState(false);
  const [before, after] = [valueText(field.before), valueText(field.after)];
  if ((before + after).includes("\n") || (before + after).length > ONE_LINE_LENGTH_MAX) {
    return (
      <details onToggle={(event) => setOpen(event.currentTarget.open)}>
        <summary>
          <code>{field.path}</code>
        </summary>
        {isOpen && <Code label={`Changes of ${field.path}`} original={before} text={after} />}
      </details>
    );
  }
  const shown = (value: unknown, text: string) => (value === undefined ? "(none)" : text || '""');
  return (
    <div>
      <code>{field.path}</code>: <del>{shown(field.before, before)}</del> → <ins>{shown(field.after, after)}</ins>
    </div>
  );
}

function Entry({ change }: { change: Change }) {
  const [verb, tone] = VERBS[change.verb];
  return (
    <li>
      <p>
        <time dateTime={change.time}>{timeText(change.time)}</time> <span class="quiet">({age(change.time)} ago)</span>{" "}
        <a href={href({ query: { user: change.user, before: "" } })}>{change.user}</a>
        {change.client && <span class="quiet"> with {change.client}</span>} <Badge tone={tone}>{verb}</Badge> <ObjectLink to={change} />
        {change.namespace && <span class="quiet"> in {change.namespace}</span>}
        {change.cause && <span class="quiet">, with what it belonged to</span>}
        {change.isErased && <span class="quiet">, values erased</span>}
      </p>
      {change.fields?.map((field) => (
        <Field key={field.path} field={field} />
      ))}
      {change.verb !== "create" && !change.cause && !change.isErased && (
        <details>
          <summary class="quiet">Undo</summary>
          <code>{undoCommand(change)}</code>
        </details>
      )}
    </li>
  );
}

/** The last change of the spec of an object without a namespace, if the history has it. */
export function LastChange(selected: { kind: string; name: string }) {
  const { data, error } = usePoll<HistoryPage>(withQuery(HISTORY_PATH, selected), POLL_MS);
  const last = data?.changes.find(({ fields }) => fields?.some(({ path }) => /^spec\b/.test(path)));
  if (!last)
    return <p class="quiet">{error ? `The change is not shown: ${error.message}` : data && "The history does not have the change."}</p>;
  return (
    <section class="changes" aria-label="Last change">
      <ol>
        <Entry change={last} />
      </ol>
      <a href={href({ path: [selected.kind, selected.name], query: { tab: "changes" } })}>Earlier changes</a>
    </section>
  );
}

/** Without a kind and a name, those of all objects in the namespace, or in the cluster. */
export default function Changes(selected: { namespace: string; kind?: string; name?: string }) {
  const { user, before } = route.value.query;
  const { data, error } = usePoll<HistoryPage>(withQuery(HISTORY_PATH, { ...selected, user, before }), POLL_MS);
  if (!data) return <Problem text={error?.message} />;
  if (!data.completeSince)
    return <Problem text="This cluster keeps no history: its `store.historyRetention` is 0s, or its upgrade is not finalized." />;
  return (
    <section class="card changes" aria-label="Changes">
      {user && (
        <p>
          Only the changes of {user}. <a href={href({ query: { user: "", before: "" } })}>Show those of all users</a>
        </p>
      )}
      {before && <a href={href({ query: { before: "" } })}>Newest changes</a>}
      {!data.changes.length && <p class="quiet">No changes that you may read.</p>}
      <ol>
        {data.changes.map((change) => (
          <Entry key={change.revision} change={change} />
        ))}
      </ol>
      {data.next ? (
        <a href={href({ query: { before: String(data.next) } })}>Older changes</a>
      ) : (
        <p class="quiet">Changes before {timeText(data.completeSince)} may be missing.</p>
      )}
    </section>
  );
}
