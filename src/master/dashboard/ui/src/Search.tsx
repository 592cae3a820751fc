// Finds pages, kinds, and objects, first those in the selected namespace. `svc web` searches one kind, which can be any.

import { useEffect, useRef, useState } from "preact/hooks";
import { call, type KubeObject } from "./api";
import { offeredTasks } from "./cluster/pages";
import { Cut, Dialog, Problem } from "./parts";
import { byId, listPath, loadResources, may, objectHref, resources } from "./resources";
import { href, namespace } from "./router";

/** The kinds that are searched without being named. */
const SEARCHED = [
  "deployments.apps",
  "statefulsets.apps",
  "daemonsets.apps",
  "cronjobs.batch",
  "services",
  "ingresses.networking.k8s.io",
  "httproutes.gateway.networking.k8s.io",
  "configmaps",
  "secrets",
  "persistentvolumeclaims",
  "namespaces",
  "nodes",
  "machines.kontiki.dev",
  "jobs.batch",
  "pods",
];
const METADATA = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";
const RESULTS_MAX = 12;

interface Entry {
  name: string;
  detail: string;
  href: string;
  /** The names of its kind. */
  aliases: string[];
  isElsewhere?: boolean;
}

export function Search({ onClose }: { onClose: () => void }) {
  const [text, setText] = useState("");
  const [index, setIndex] = useState(0);
  const [objects, setObjects] = useState<Record<string, Entry[]>>({});
  const [problem, setProblem] = useState("");
  const words = text.toLowerCase().split(/[ /]/).filter(Boolean);
  const listable = resources.value.filter((r) => may("list", r.id));
  const named = listable.filter((r) => words.some((word) => r.aliases.includes(word)));
  const searched = [...new Set([...SEARCHED.filter((id) => may("list", id)), ...named.map((r) => r.id)])];
  const requested = useRef(new Set<string>()).current;
  const isConfined = (id: string) => !may("list", id, "", "everywhere");
  // A kind may have been installed since the page was loaded.
  const [isDiscovering, setDiscovering] = useState(true);
  useEffect(() => {
    loadResources(namespace())
      .catch((error) => setProblem(`New kinds are not searched: ${error.message}`))
      .then(() => setDiscovering(false));
  }, []);
  useEffect(() => {
    for (const id of searched.filter((id) => !requested.has(id))) {
      requested.add(id);
      const { kind, aliases } = byId(id)!;
      const entry = ({ metadata }: KubeObject) => ({
        name: metadata.name,
        detail: metadata.namespace ? `${kind} in ${metadata.namespace}` : kind,
        href: objectHref(id, metadata),
        aliases,
        isElsewhere: !!(namespace() && metadata.namespace) && metadata.namespace !== namespace(),
      });
      const add = ({ items }: { items: KubeObject[] | null }) => setObjects((all) => ({ ...all, [id]: (items ?? []).map(entry) }));
      call(listPath(id, isConfined(id) ? namespace() : "")!, { headers: { Accept: METADATA } }).then(add, (error) => {
        setProblem(`${id} are not searched: ${error.message}`);
        add({ items: [] });
      });
    }
  }, [String(searched)]);
  const kinds: Entry[] = listable.map((r) => ({ name: r.kind, detail: r.id, href: href({ path: [r.id] }), aliases: r.aliases }));
  const tasks: Entry[] = offeredTasks().map(([id, { title, summary }]) => ({
    name: title,
    detail: summary,
    href: href({ path: [id] }),
    aliases: [],
  }));
  const matches = ({ name, detail, aliases }: Entry) =>
    words.every((word) => aliases.includes(word) || `${name} ${detail}`.toLowerCase().includes(word));
  const score = ({ name, aliases }: Entry) => words.filter((word) => aliases.includes(word) || name.toLowerCase() === word).length;
  const all = [...tasks, ...kinds, ...searched.flatMap((id) => objects[id] ?? [])]
    .filter(matches)
    .sort((a, b) => score(b) - score(a) || Number(!!a.isElsewhere) - Number(!!b.isElsewhere));
  const found = all.slice(0, RESULTS_MAX);
  const isSearching = isDiscovering || searched.some((id) => !objects[id]);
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
        placeholder="A name, a kind, or both: svc web"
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
      <div role="status" class="quiet">
        <Cut shown={found.length} total={all.length} />
        <p>
          {isSearching
            ? "Searching…"
            : !found.length && "Nothing found. To search a less common kind, put it before the name, as in “hpa web”."}
        </p>
        {searched.some(isConfined) && <p>Only the namespace {namespace()} is searched, as you may not list objects in all.</p>}
      </div>
      <Problem text={problem} />
    </Dialog>
  );
}
