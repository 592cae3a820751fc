// The frame of all pages: header, navigation, keyboard, and the notice of a lost master.

import { useEffect, useState } from "preact/hooks";
import { offeredTasks, TASKS } from "./cluster/pages";
import { continueAt } from "./failover";
import { useList } from "./live";
import { ObjectPage } from "./object/ObjectPage";
import { Overview } from "./Overview";
import { lazy, Problem } from "./parts";
import { ResourceList } from "./ResourceList";
import { byId, listPath, loadResources, may, resources } from "./resources";
import { href, route, namespace, navigate } from "./router";
import { Search } from "./Search";
import { connectionEpoch, hasQuorum, isOffline, logOut, session } from "./session";

const Changes = lazy(() => import("./Changes"));
const Create = lazy(() => import("./Create"));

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
    </nav>
  );
}

function NamespacePicker() {
  const { items, isLoaded, error } = useList(listPath("namespaces"), {}, true);
  const names = items.map((item) => item.metadata.name);
  const onChange = (event: Event) => {
    const [id] = route.value.path;
    navigate({ path: id ? [id] : [], query: { ns: (event.target as HTMLInputElement).value.trim() } });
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
        <h1>Changes</h1>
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
  return <ObjectPage key={route.value.path.join("/")} resource={resource} namespace={rest.at(-2) ?? ""} name={rest.at(-1)!} />;
}

function OfflineNotice() {
  return (
    <div class="offline" role="alert">
      The master does not answer, so this page may be out of date. It goes on by itself when a master has this address. Or continue at
      {session.value!.masters.map((address) => (
        <button onClick={() => continueAt(address)}>{address}</button>
      ))}
    </div>
  );
}

function QuorumNotice() {
  return (
    <div class="offline" role="alert">
      This master has no quorum. Objects are shown as it last knew them, and nothing can be changed.
    </div>
  );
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
  useEffect(() => {
    loadResources(selected).then(
      () => setState({ namespace: selected }),
      (error) => setState({ error: error.message }),
    );
  }, [selected, connectionEpoch.value, route.value.path[0] === "kinds"]);
  // A link from a user who sees all namespaces selects none.
  const { path } = route.value;
  useEffect(() => {
    if (state.namespace === "" && path.length === 3 && !may("list", path[0])) navigate({ query: { ns: path[1] } }, true);
  }, [state, path]);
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
        <button class="skip" onClick={() => document.querySelector("main")!.focus()}>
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
        <button onClick={logOut}>Log out</button>
      </header>
      <Navigation />
      <main tabIndex={-1}>
        {isOffline.value && <OfflineNotice />}
        {!isOffline.value && !hasQuorum.value && <QuorumNotice />}
        <Problem text={state.error} />
        {state.namespace === selected && <Page />}
      </main>
      {isSearching && <Search onClose={() => setSearching(false)} />}
    </div>
  );
}
