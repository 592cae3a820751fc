// Finds kinds, and objects of the common kinds in the selected namespace, by name.

import { useEffect, useState } from "preact/hooks";
import { call, type KubeObject } from "./api";
import { Dialog } from "./parts";
import { listPath, may, objectHref, resources } from "./resources";
import { href, namespace } from "./router";

const SEARCHED = [
  "deployments.apps",
  "statefulsets.apps",
  "daemonsets.apps",
  "cronjobs.batch",
  "services",
  "ingresses.networking.k8s.io",
  "persistentvolumeclaims",
  "nodes",
  "pods",
];
const METADATA = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
const RESULTS_MAX = 12;

interface Entry {
  name: string;
  detail: string;
  href: string;
}

export function Search({ onClose }: { onClose: () => void }) {
  const [text, setText] = useState("");
  const [index, setIndex] = useState(0);
  const [objects, setObjects] = useState<Record<string, Entry[]>>({});
  useEffect(() => {
    for (const id of SEARCHED.filter((id) => may("list", id))) {
      const entry = ({ metadata }: KubeObject) => ({
        name: metadata.name,
        detail: `${id.split(".")[0]} ${metadata.namespace ?? ""}`,
        href: objectHref(id, metadata),
      });
      const add = ({ items }: { items: KubeObject[] | null }) => setObjects((all) => ({ ...all, [id]: (items ?? []).map(entry) }));
      call(listPath(id, namespace())!, { headers: { Accept: METADATA } }).then(add, () => {});
    }
  }, []);
  const kinds = resources.value.filter((r) => may("list", r.id)).map((r) => ({ name: r.kind, detail: r.id, href: href({ path: [r.id] }) }));
  const words = text.toLowerCase().split(" ");
  const matches = (entry: Entry) => words.every((word) => `${entry.name} ${entry.detail}`.toLowerCase().includes(word));
  const isExact = (entry: Entry) => Number(entry.name.toLowerCase() === words[0]);
  const found = [...kinds, ...SEARCHED.flatMap((id) => objects[id] ?? [])]
    .filter(matches)
    .sort((a, b) => isExact(b) - isExact(a))
    .slice(0, RESULTS_MAX);
  const open = (entry: Entry) => {
    location.hash = entry.href;
    onClose();
  };
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key === "Enter" && found[index]) open(found[index]);
    else if (event.key === "ArrowDown") setIndex(Math.min(index + 1, found.length - 1));
    else if (event.key === "ArrowUp") setIndex(Math.max(index - 1, 0));
    else return;
    event.preventDefault();
  };
  const onInput = (event: Event) => {
    setText((event.target as HTMLInputElement).value);
    setIndex(0);
  };
  return (
    <Dialog title="Search" onClose={onClose}>
      <input
        role="combobox"
        aria-label="Kind or name"
        aria-expanded
        aria-controls="results"
        aria-activedescendant={found[index] && `result-${index}`}
        onInput={onInput}
        onKeyDown={onKeyDown}
      />
      <ul id="results" role="listbox" aria-label="Results">
        {found.map((entry, i) => (
          <li id={`result-${i}`} role="option" aria-selected={i === index} onClick={() => open(entry)}>
            {entry.name} <span class="quiet">{entry.detail}</span>
          </li>
        ))}
      </ul>
      {!found.length && <p class="quiet">No kind, workload, pod, Service, Ingress, claim or node has this name.</p>}
    </Dialog>
  );
}
