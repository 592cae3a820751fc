// Edits an object. A dry run shows what would change before anything does.

import { useState } from "preact/hooks";
import type { KubeObject } from "../api";
import { Code } from "../Code";
import { useDraft } from "../drafts";
import { editable, update, write } from "../manifests";
import { isEqual } from "../mergePatch";
import { Problem } from "../parts";
import { apiPath, byKind, objectHref } from "../resources";
import { namespace, route } from "../router";
import { withEncodedTexts } from "../secrets";
import { parseDocuments, toYaml } from "../yaml";

interface Change {
  before: string;
  after: string;
  notices: string[];
  /** Returns the address of the object's page. */
  save: () => Promise<string>;
}

/** `original` is the text that the editor has begun with. */
async function preview(text: string, original: string): Promise<Change> {
  const read = async (yaml: string): Promise<any[]> => (await parseDocuments(yaml)).map(withEncodedTexts);
  const [[base], [body, ...others]] = await Promise.all([original, text].map(read));
  const resource = byKind(String(body?.apiVersion), body?.kind);
  if (others.length) throw new Error("This editor changes one object. For several documents, use Create.");
  if (!resource || !body.metadata?.name)
    throw new Error("The text has to be one object with apiVersion, kind and metadata.name, of a kind that the cluster serves.");
  const target = { namespace: body.metadata.namespace ?? (namespace() || "default"), name: body.metadata.name };
  const identity = ({ kind, metadata }: KubeObject) => [kind, metadata.namespace, metadata.name];
  const isUpdate = isEqual(identity(base), identity(body));
  if (!isUpdate && body.metadata.uid) throw new Error("An object cannot be renamed. To create a copy, remove metadata.uid.");
  const path = apiPath({ ...resource, apiVersion: body.apiVersion }, target.namespace, isUpdate ? target.name : "");
  const send = (isDryRun: boolean) => (isUpdate ? update(path, base, body, isDryRun) : write(path, "POST", "json", body, isDryRun));
  const { before, after, notices } = await send(true);
  const save = () => send(false).then(() => objectHref(resource.id, target));
  return { before: before ? editable(before) : "", after: editable(after), notices, save };
}

interface EditorProps {
  /** Of its draft. */
  title: string;
  /** A draft outlives its object. */
  object?: KubeObject;
  mayWrite: boolean;
}

export default function YamlEditor({ title, object, mayWrite }: EditorProps) {
  const [draft, setDraft] = useDraft<{ original: string; text: string }>(title, { path: route.value.path, query: { tab: "yaml" } });
  // Until the first edit, the text follows the object.
  const current = object ? editable(object) : "";
  const { original, text } = draft ?? { original: current, text: current };
  const setText = (changed: string) => setDraft(changed === original ? undefined : { original, text: changed });
  const [change, setChange] = useState<Change>();
  const [error, setError] = useState<Error>();
  const review = () => {
    setError(undefined);
    preview(text, original).then(setChange, setError);
  };
  const discard = () => {
    setError(undefined);
    setDraft(undefined);
  };
  const finish = (address: string) => {
    discard();
    location.hash = address;
  };
  return (
    <>
      <div class="title" hidden={!mayWrite}>
        {change ? (
          <>
            <button onClick={() => setChange(undefined)}>Back to the editor</button>
            <button class="primary" disabled={change.before === change.after} onClick={() => change.save().then(finish, setError)}>
              Apply
            </button>
            {change.before === change.after && <span role="status">Nothing would change.</span>}
          </>
        ) : (
          <button class="primary" onClick={review}>
            Review changes
          </button>
        )}
        {draft && !change && <button onClick={discard}>Discard</button>}
        {draft && object && current !== original && (
          <span role="status">The object has changed since you began. The review shows the result.</span>
        )}
        {object?.kind === "Secret" && !change && (
          <span class="quiet">Values under stringData are plain text, and those under data base64.</span>
        )}
      </div>
      {change?.notices.map((notice) => (
        <p class="health warn">{notice}</p>
      ))}
      <Problem text={error?.message} />
      {change ? (
        <Code key={change} text={change.after} original={change.before} />
      ) : (
        <Code key="editor" text={text} onChange={mayWrite ? setText : undefined} />
      )}
      {object?.status && !change && (
        <details>
          <summary>Status</summary>
          <pre>{toYaml(object.status)}</pre>
        </details>
      )}
    </>
  );
}
