// The frame of all pages: header, navigation and keyboard.

import { useEffect, useState } from "preact/hooks";
import { sleep } from "./api";
import { offeredTasks, TASKS } from "./cluster/pages";
import { confirmLossOfWork } from "./drafts";
import { useList } from "./live";
import { Notices } from "./Notices";
import { ObjectPage } from "./object/ObjectPage";
import { Overview } from "./Overview";
import { focusPage, lazy, Problem, sentence } from "./parts";
import { ResourceList } from "./ResourceList";
import { byId, listPath, loadResources, may, resources } from "./resources";
import { href, route, namespace, navigate, pagePath } from "./router";
import { Search } from "./Search";
import { connectionEpoch, logOut, session } from "./session";

const Changes = lazy(() => import("./Changes"));
const Create = lazy(() => import("./Create"));

const RETRY_MS = 2000;

const SECTIONS: Record<string, Record<string, string>> = {
  Workloads: {
    pods: "Pods",
    "deployments.apps": "Deployments",
    "statefulsets.apps": "StatefulSets",
    "daemonsets.apps": "DaemonSets",
    "jobs.batch": "Jobs",
    "cronjobs.batch": "CronJobs",
  },
  Network: {
    services: "Services",
    "ingresses.networking.k8s.io": "Ingresses",
    "httproutes.gateway.networking.k8s.io": "HTTPRoutes",
    "networkpolicies.networking.k8s.io": "Policies",
  },
  Storage: { persistentvolumeclaims: "Claims", persistentvolumes: "Volumes", configmaps: "ConfigMaps", secrets: "Secrets" },
  Cluster: {
    events: "Events",
    changes: "Changes",
    nodes: "Nodes",
    namespaces: "Namespaces",
    kinds: "All kinds",
  },
  Administration: {
    "machines.kontiki.dev": "Machines",
    "addons.kontiki.dev": "Addons",
    upgrade: "Upgrade",
    backups: "Backups",
    settings: "Settings",
    access: "Access",
  },
};

/** The API does not tell such a user which namespaces are theirs. */
const needsNamespace = () => resources.value.length > 0 && !namespace() && !may("list", "namespaces") && !may("list", "pods");
const namespaceKey = () => `namespace:${session.value?.user}`;
/** The namespace in which the user has last worked, or that of a service account. */
const likelyNamespace = () => localStorage.getItem(namespaceKey()) ?? session.value?.user.match(/^system:serviceaccount:([^:]+):/)?.[1];

function Navigation() {
  const link = (id: string, title: string) => (
    <a href={href({ path: id ? [id] : [] })} aria-current={(route.value.path[0] ?? "") === id ? "page" : undefined}>
      {title}
    </a>
  );
  const section = ([title, links]: [string, Record<string, string>]) => {
    const allowed = Object.entries(links).filter(
      ([id]) => id === "kinds" || id === "changes" || may("list", id) || offeredTasks().some(([task]) => task === id),
    );
    return allowed.length > 0 && [<span class="section">{title}</span>, allowed.map(([id, text]) => link(id, text))];
  };
  return (
    <nav aria-label="Pages">
      {link("", "Overview")}
      {Object.entries(SECTIONS).map(section)}
      {needsNamespace() && <small>Enter your namespace above to see its pages.</small>}
    </nav>
  );
}

function NamespacePicker() {
  const { items, isLoaded, error } = useList(listPath("namespaces"), {}, true);
  const names = items.map((item) => item.metadata.name);
  const onChange = (event: Event) => {
    const [id] = route.value.path;
    const field = event.target as HTMLInputElement;
    navigate({ path: id ? [id] : [], query: { ns: field.value.trim() } });
    // The user may have chosen to stay on the page.
    field.value = namespace();
  };
  if (!may("list", "namespaces")) return <input aria-label="Namespace" placeholder="Namespace" value={namespace()} onChange={onChange} />;
  return (
    <select aria-label="Namespace" value={namespace()} onChange={onChange}>
      <option value="">All namespaces</option>
      {namespace() && !names.includes(namespace()) && (
        <option value={namespace()}>{isLoaded && !error ? `${namespace()} (does not exist)` : namespace()}</option>
      )}
      {names.map((name) => (
        <option value={name}>{name}</option>
      ))}
    </select>
  );
}

function Kinds() {
  const all = resources.value.filter((r) => may("list", r.id));
  return (
    <>
      <h1>All kinds</h1>
      <div class="kinds">
        {[...new Set(all.map((r) => r.group))].map((group) => (
          <section class="card">
            <h2>{group || "core"}</h2>
            {all
              .filter((r) => r.group === group)
              .map((r) => (
                <a href={href({ path: [r.id] })}>{r.kind}</a>
              ))}
          </section>
        ))}
      </div>
    </>
  );
}

function Page() {
  const [id, ...rest] = route.value.path;
  const resource = byId(id);
  if (!id) return <Overview />;
  if (id === "kinds") return <Kinds />;
  if (id === "create") return <Create />;
  if (id === "changes") {
    return (
      <>
        <h1>Changes{namespace() && ` in ${namespace()}`}</h1>
        <Changes namespace={namespace()} />
      </>
    );
  }
  if (Object.hasOwn(TASKS, id)) {
    const { title, Page } = TASKS[id];
    return (
      <>
        <h1>{title}</h1>
        <Page key={id} />
      </>
    );
  }
  if (!resource) return <h1>The cluster has no resource {id}</h1>;
  if (!rest.length) return <ResourceList key={id} resource={resource} />;
  if (rest.length !== (resource.namespaced ? 2 : 1)) return <h1>This is not the address of a {resource.kind}</h1>;
  return <ObjectPage key={pagePath.value} resource={resource} namespace={rest.at(-2) ?? ""} name={rest.at(-1)!} />;
}

function toggleTheme() {
  const { dataset } = document.documentElement;
  const isDark = dataset.theme ? dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
  localStorage.setItem("theme", (dataset.theme = isDark ? "light" : "dark"));
}

export function Shell() {
  const [isSearching, setSearching] = useState(false);
  const [state, setState] = useState<{ namespace?: string; error?: string }>({});
  const selected = namespace();
  const { path } = route.value;
  const [id = ""] = path;
  // These pages may be about a kind that was installed a moment ago.
  const discovering = id === "kinds" || (id.includes(".") && !byId(id)) ? id : "";
  useEffect(() => {
    let isCurrent = true;
    const load = (): Promise<unknown> =>
      loadResources(selected).then(
        () => isCurrent && setState({ namespace: selected }),
        async (error) => {
          if (isCurrent) setState((before) => ({ ...before, error: `${sentence(error.message)} The page tries again.` }));
          await sleep(RETRY_MS);
          return isCurrent && load();
        },
      );
    load();
    return () => (isCurrent = false);
  }, [selected, connectionEpoch.value, discovering]);
  useEffect(() => {
    if (state.namespace !== selected) return;
    if (selected && may("list", "pods")) localStorage.setItem(namespaceKey(), selected);
    // A link from a user who sees all namespaces selects none.
    const ns = path.length === 3 ? !may("list", id) && path[1] : needsNamespace() && likelyNamespace();
    if (!selected && ns) navigate({ query: { ns } }, true);
  }, [state, path]);
  useEffect(() => {
    if (!document.activeElement?.matches("header :is(input, select), dialog *")) focusPage();
  }, [pagePath.value]);
  useEffect(() => {
    const onKey = (event: KeyboardEvent) => {
      const isSlash = event.key === "/" && !(event.target as Element).closest("input, select, textarea, [contenteditable]");
      const isShortcut = event.key === "k" && (event.ctrlKey || event.metaKey) && !(event.target as Element).closest(".console");
      const filter = document.querySelector<HTMLElement>("main input[type=search]");
      if (isSlash && filter) filter.focus();
      else if (isSlash || isShortcut) setSearching(true);
      else return;
      event.preventDefault();
    };
    addEventListener("keydown", onKey);
    return () => removeEventListener("keydown", onKey);
  }, []);
  return (
    <div class="shell">
      <header>
        <button class="skip" onClick={focusPage}>
          Skip to the content
        </button>
        <a class="brand" href={href({ path: [] })}>
          Kontiki
        </a>
        <NamespacePicker />
        <button class="search" onClick={() => setSearching(true)}>
          Search <kbd>Ctrl K</kbd>
        </button>
        {resources.value.some((r) => may("patch", r.id)) && (
          <a class="button" href={href({ path: ["create"] })}>
            Create
          </a>
        )}
        <span class="user">{session.value!.user}</span>
        <button onClick={toggleTheme}>Theme</button>
        <button onClick={() => confirmLossOfWork("Log out?") && logOut()}>Log out</button>
      </header>
      <Navigation />
      <main tabIndex={-1}>
        <Notices />
        <Problem text={state.error} />
        {state.namespace === selected && <Page />}
      </main>
      {isSearching && <Search onClose={() => setSearching(false)} />}
    </div>
  );
}
