// Edits an object. A dry run of the server-side apply shows what would change before anything does.

import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { unifiedMergeView } from "@codemirror/merge";
import { EditorView, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { minimalSetup } from "codemirror";
import { useEffect, useRef, useState } from "preact/hooks";
import { parse, stringify } from "yaml";
import { ApiError, call, patch, withQuery, type KubeObject } from "./api";
import { nonce, Problem } from "./parts";
import { apiPath, byKind, objectHref } from "./resources";
import { namespace } from "./router";

/** The version in which the API server reads YAML: `yes` and `0644` are no strings there. */
const YAML = { version: "1.1", lineWidth: 0, aliasDuplicateObjects: false } as const;
const SAMPLE = "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: example\ndata:\n  key: value\n";
const colours = HighlightStyle.define([
  { tag: tags.propertyName, color: "var(--accent)" },
  { tag: tags.string, color: "var(--good)" },
  { tag: tags.comment, color: "var(--quiet)" },
]);

interface Change {
  before: string;
  after: string;
  /** What the diff does not show. */
  notice: string;
  save: () => Promise<unknown>;
}

/** The object without the fields that the server writes. Its uid keeps an apply from creating it anew. */
function editable({ apiVersion, kind, metadata, status: _, ...rest }: KubeObject): string {
  const { managedFields, resourceVersion, generation, creationTimestamp, ...own } = metadata as any;
  return stringify({ apiVersion, kind, metadata: own, ...rest }, YAML);
}

const parseText = (text: string) =>
  parse(text, { ...YAML, customTags: (all) => all.filter((tag) => !(tag as { tag: string }).tag.endsWith(":timestamp")) });

/** The paths of all fields. An item of a list is known by its name, else by its place. */
function pathsOf(value: any, path = ""): string[] {
  const children = typeof value === "object" ? Object.entries<any>(value ?? {}) : [];
  return [path, ...children.flatMap(([key, child]) => pathsOf(child, `${path}.${(Array.isArray(value) && child?.name) || key}`))];
}

/** `original` is the text that the editor has begun with, if it was that of an object. */
async function preview(text: string, original?: string): Promise<Change> {
  const body = parseText(text);
  const resource = byKind(String(body?.apiVersion), body?.kind);
  if (!resource || !body.metadata?.name)
    throw new Error("The text has to be one object with apiVersion, kind and metadata.name, of a kind that the cluster serves.");
  const target = { namespace: body.metadata.namespace ?? (namespace() || "default"), name: body.metadata.name };
  const path = apiPath({ ...resource, apiVersion: body.apiVersion }, target.namespace, target.name);
  const url = (dryRun: string, force = false) =>
    withQuery(path, { fieldManager: "kontiki-dashboard", fieldValidation: "Strict", force, dryRun });
  const live: KubeObject | undefined = await call(path).catch((error) => (error.code === 404 ? undefined : Promise.reject(error)));
  let notice = live && !original ? "This object exists already. " : "";
  let write = (dryRun = "") => patch(url(dryRun), body, "apply");
  let after = await write("All").catch((error) => {
    if (!(error instanceof ApiError && error.message.startsWith("Apply failed with"))) throw error;
    notice += `This takes fields over from another manager, which may set them back: ${error.message.replace(/^Apply failed with [^:]*: /, "")}`;
    write = (dryRun = "") => patch(url(dryRun, true), body, "apply");
    return write("All");
  });
  const [wanted, remaining] = [body, after].map((object) => new Set(pathsOf(object)));
  if (live && original && pathsOf(parseText(original)).some((field) => !wanted.has(field) && remaining.has(field))) {
    notice = "An apply would keep fields that you have deleted, so this replaces the object. Those with a default return.";
    write = (dryRun = "") =>
      call(url(dryRun), {
        method: "PUT",
        body: { ...body, metadata: { ...body.metadata, resourceVersion: live.metadata.resourceVersion } },
      });
    after = await write("All");
  }
  const save = () => write().then(() => (location.hash = objectHref(resource.id, target)));
  return { before: live ? editable(live) : "", after: editable(after), notice, save };
}

/** With `original`, the differences to it. */
function Code({ text, original, onChange }: { text: string; original?: string; onChange?: (text: string) => void }) {
  const element = useRef<HTMLDivElement>(null);
  useEffect(() => {
    const common = [
      minimalSetup,
      lineNumbers(),
      yaml(),
      syntaxHighlighting(colours),
      EditorView.cspNonce.of(nonce),
      EditorView.lineWrapping,
    ];
    const own =
      original === undefined
        ? EditorView.updateListener.of((update) => update.docChanged && onChange!(update.state.doc.toString()))
        : [EditorView.editable.of(false), unifiedMergeView({ original, mergeControls: false, collapseUnchanged: { margin: 3 } })];
    const label = EditorView.contentAttributes.of({ "aria-label": original === undefined ? "YAML" : "Changes", tabindex: "0" });
    const view = new EditorView({ doc: text, extensions: [common, own, label], parent: element.current! });
    return () => view.destroy();
  }, []);
  return <div class="code" ref={element} />;
}

export default function YamlEditor({ object, mayWrite }: { object?: KubeObject; mayWrite: boolean }) {
  const [original] = useState(() => object && editable(object));
  const [text, setText] = useState(original ?? SAMPLE);
  const [change, setChange] = useState<Change>();
  const [error, setError] = useState<Error>();
  const review = () => {
    setError(undefined);
    preview(text, original).then(setChange, setError);
  };
  return (
    <>
      <div class="title" hidden={!mayWrite}>
        {change ? (
          <>
            <button onClick={() => setChange(undefined)}>Back to the editor</button>
            <button class="primary" disabled={change.before === change.after} onClick={() => change.save().catch(setError)}>
              Apply
            </button>
            {change.before === change.after && <span role="status">Nothing would change.</span>}
          </>
        ) : (
          <button class="primary" onClick={review}>
            Review changes
          </button>
        )}
      </div>
      {change?.notice && <p class="health warn">{change.notice}</p>}
      <Problem text={error?.message} />
      {change ? <Code key={change} text={change.after} original={change.before} /> : <Code key="editor" text={text} onChange={setText} />}
      {object?.status && !change && (
        <details>
          <summary>Status</summary>
          <pre>{stringify(object.status, YAML)}</pre>
        </details>
      )}
    </>
  );
}
