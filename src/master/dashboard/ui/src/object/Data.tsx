// The entries of a ConfigMap or a Secret.

import { useState } from "preact/hooks";
import type { KubeObject } from "../api";
import { download } from "../forms";
import { Card } from "../parts";
import { may } from "../resources";
import { href } from "../router";
import { decodeBase64, textOf } from "../secrets";
import { bytesText } from "../usage";

function Entry({ name, bytes, isSecret }: { name: string; bytes: Uint8Array<ArrayBuffer>; isSecret: boolean }) {
  const [isShown, setShown] = useState(!isSecret);
  const text = textOf(bytes);
  return (
    <div class="entry">
      <div class="title">
        <h3>{name}</h3>
        <span class="quiet">
          {bytesText(bytes.length)}
          {text === undefined && ", binary"}
        </span>
        <div class="buttons">
          {isSecret && text && (
            <button aria-label={`${isShown ? "Hide" : "Show"} ${name}`} onClick={() => setShown(!isShown)}>
              {isShown ? "Hide" : "Show"}
            </button>
          )}
          <button aria-label={`Download ${name}`} onClick={() => download(name, bytes)}>
            Download
          </button>
        </div>
      </div>
      {isShown && text && (
        <pre tabIndex={0} role="group" aria-label={name}>
          {text}
        </pre>
      )}
    </div>
  );
}

export function Data({ object }: { object: KubeObject }) {
  const isSecret = object.kind === "Secret";
  const [plain, encoded] = isSecret ? [{}, object.data] : [object.data, object.binaryData];
  const entries = [
    ...Object.entries<string>(plain ?? {}).map(([name, text]) => ({ name, bytes: new TextEncoder().encode(text) })),
    ...Object.entries<string>(encoded ?? {}).map(([name, text]) => ({ name, bytes: decodeBase64(text) })),
  ];
  const mayEdit = may("patch", isSecret ? "secrets" : "configmaps") && !object.immutable;
  return (
    <Card wide title="Data" action={mayEdit && <a href={href({ query: { tab: "yaml" } })}>Edit</a>}>
      {entries.map((entry) => (
        <Entry key={entry.name} {...entry} isSecret={isSecret} />
      ))}
      {!entries.length && <p class="quiet">None.</p>}
    </Card>
  );
}
