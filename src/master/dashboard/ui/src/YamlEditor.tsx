// Edits or creates an object. A dry run shows what would change before anything does.

import { yaml } from "@codemirror/lang-yaml";
import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { unifiedMergeView } from "@codemirror/merge";
import { EditorView, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { minimalSetup } from "codemirror";
import { useEffect, useRef, useState } from "preact/hooks";
import { parse, stringify } from "yaml";
import { call, patch, withQuery, type KubeObject } from "./api";
import { isEqual, mergePatch } from "./mergePatch";
import { nonce, Problem } from "./parts";
import { apiPath, byKind, objectHref } from "./resources";
import { namespace } from "./router";

/** The version in which the API server reads YAML: `yes` and `0644` are no strings there. */
const YAML = { version: "1.1", lineWidth: 0, aliasDuplicateObjects: false } as const;
/** How often a patch is sent if another write comes between it and its read. */
const TRIES_MAX = 5;
const MANAGER = "kontiki-dashboard";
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

/** The object without the fields that the server writes. Its uid tells it from a later object of the same name. */
function editable({ apiVersion, kind, metadata, status: _, ...rest }: KubeObject): string {
  const { managedFields, resourceVersion, generation, creationTimestamp, ...own } = metadata as any;
  return stringify({ apiVersion, kind, metadata: own, ...rest }, YAML);
}

const parseText = (text: string) =>
  parse(text, { ...YAML, customTags: (all) => all.filter((tag) => !(tag as { tag: string }).tag.endsWith(":timestamp")) });

/** Sends only the change, so that other fields keep their values and their managers. Returns the object before and after. */
async function update(path: string, url: string, base: KubeObject, edited: KubeObject): Promise<[KubeObject, KubeObject]> {
  for (let tries = 1; ; tries++) {
    const live: KubeObject = await call(path);
    const { uid, resourceVersion } = live.metadata;
    if (uid !== base.metadata.uid) throw new Error("The object was deleted and created again. Copy your change, and reload the page.");
    const change = mergePatch(base, edited, live);
    try {
      return [live, await patch(url, { ...change, metadata: { ...change.metadata, uid, resourceVersion } })];
    } catch (error: any) {
      if (error.code !== 409 || tries === TRIES_MAX) throw error;
    }
  }
}

/** Names the other managers that lose fields by a write. */
function takeoverNotice(before: KubeObject, after: KubeObject): string {
  const entries = ({ metadata }: KubeObject) => (metadata.managedFields ?? []) as { manager: string; fieldsV1: unknown }[];
  const losers = entries(before)
    .filter((old) => old.manager !== MANAGER && !entries(after).some((e) => e.manager === old.manager && isEqual(e.fieldsV1, old.fieldsV1)))
    .map((old) => old.manager);
  return losers.length ? `This takes fields over from ${losers.join(", ")}, which may set them back or report a conflict.` : "";
}

/** `original` is the text that the editor has begun with, if it was that of an object. */
async function preview(text: string, original?: string): Promise<Change> {
  const body = parseText(text);
  const resource = byKind(String(body?.apiVersion), body?.kind);
  if (!resource || !body.metadata?.name)
    throw new Error("The text has to be one object with apiVersion, kind and metadata.name, of a kind that the cluster serves.");
  const target = { namespace: body.metadata.namespace ?? (namespace() || "default"), name: body.metadata.name };
  const base: KubeObject | undefined = original && parseText(original);
  const identity = ({ kind, metadata }: KubeObject) => [kind, metadata.namespace, metadata.name];
  const isUpdate = base && isEqual(identity(base), identity(body));
  if (base && !isUpdate && body.metadata.uid) throw new Error("An object cannot be renamed. To create a copy, remove metadata.uid.");
  const path = apiPath({ ...resource, apiVersion: body.apiVersion }, target.namespace, isUpdate ? target.name : "");
  const write = async (dryRun = ""): Promise<[KubeObject | undefined, KubeObject]> => {
    const url = withQuery(path, { fieldManager: MANAGER, fieldValidation: "Strict", dryRun });
    return isUpdate ? update(path, url, base, body) : [undefined, await call(url, { method: "POST", body })];
  };
  const [live, after] = await write("All");
  const save = () => write().then(() => (location.hash = objectHref(resource.id, target)));
  return { before: live ? editable(live) : "", after: editable(after), notice: live ? takeoverNotice(live, after) : "", save };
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
