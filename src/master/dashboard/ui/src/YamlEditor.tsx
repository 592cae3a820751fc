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
  path: string;
  href: string;
  body: KubeObject;
  before: string;
  after: string;
  force: boolean;
}

/** The object without the fields that the server writes. Its uid keeps an apply from creating it anew. */
function editable({ apiVersion, kind, metadata, status: _, ...rest }: KubeObject): string {
  const { managedFields, resourceVersion, generation, creationTimestamp, ...own } = metadata as any;
  return stringify({ apiVersion, kind, metadata: own, ...rest }, YAML);
}

const apply = ({ path, body, force }: Pick<Change, "path" | "body" | "force">, dryRun = "") =>
  patch(withQuery(path, { fieldManager: "kontiki-dashboard", fieldValidation: "Strict", force, dryRun }), body, "apply");

async function preview(text: string, force: boolean): Promise<Change> {
  const body = parse(text, { ...YAML, customTags: (all) => all.filter((tag) => !(tag as { tag: string }).tag.endsWith(":timestamp")) });
  const resource = byKind(String(body?.apiVersion), body?.kind);
  if (!resource || !body.metadata?.name)
    throw new Error("The text has to be one object with apiVersion, kind and metadata.name, of a kind that the cluster serves.");
  const target = { namespace: body.metadata.namespace ?? (namespace() || "default"), name: body.metadata.name };
  const path = apiPath({ ...resource, apiVersion: body.apiVersion }, target.namespace, target.name);
  const after = await apply({ path, body, force }, "All");
  const before = await call(path).then(editable, (error) => (error.code === 404 ? "" : Promise.reject(error)));
  return { path, body, force, before, after: editable(after), href: objectHref(resource.id, target) };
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

export default function YamlEditor({ object }: { object?: KubeObject }) {
  const [text, setText] = useState(() => (object ? editable(object) : SAMPLE));
  const [change, setChange] = useState<Change>();
  const [error, setError] = useState<Error>();
  const review = (force: boolean) => {
    setError(undefined);
    preview(text, force).then(setChange, setError);
  };
  return (
    <>
      <div class="title">
        {change ? (
          <>
            <button onClick={() => setChange(undefined)}>Back to the editor</button>
            <button
              class="primary"
              disabled={change.before === change.after}
              onClick={() => apply(change).then(() => (location.hash = change.href), setError)}
            >
              Apply
            </button>
            {change.before === change.after && (
              <span role="status">Nothing would change. An apply does not remove the fields of other managers.</span>
            )}
          </>
        ) : (
          <button class="primary" onClick={() => review(false)}>
            Review changes
          </button>
        )}
        {error instanceof ApiError && error.message.includes("conflict") && (
          <button class="danger" onClick={() => review(true)}>
            Take these fields over
          </button>
        )}
      </div>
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
