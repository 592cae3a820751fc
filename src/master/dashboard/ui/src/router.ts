// The state of the page is in the fragment of its address, so that the address can be shared:
// `#/deployments.apps/shop/web?tab=yaml&ns=shop`.

import { computed, signal } from "@preact/signals";

export interface Target {
  path?: string[];
  query?: Record<string, string>;
}

function parse(): Required<Target> {
  const [path, query] = location.hash.slice(1).split(/\?(.*)/);
  const decode = (part: string) => new URLSearchParams(`a=${part}`).get("a")!;
  return { path: path.split("/").filter(Boolean).map(decode), query: Object.fromEntries(new URLSearchParams(query)) };
}

export const route = signal(parse());
/** Changes with the page, and not with its tab, filter or namespace. */
export const pagePath = computed(() => route.value.path.join("/"));

/** What would end with the present page, in sentences. */
export const runningWork = signal<string[]>([]);

/** Has the user confirm before the page is left, until the result is called. */
export function guardWork(consequence: string): () => void {
  runningWork.value = [...runningWork.value, consequence];
  return () => (runningWork.value = runningWork.value.filter((other) => other !== consequence));
}

const mayOpen = (path = route.value.path) =>
  path.join("/") === pagePath.value || !runningWork.value.length || confirm([...runningWork.value, "Leave this page?"].join("\n"));

addEventListener("hashchange", () => {
  if (mayOpen(parse().path)) route.value = parse();
  else history.pushState(null, "", href({}));
});

/** The selected namespace; empty for all. */
export const namespace = () => route.value.query.ns ?? "";

/** The address of a target. Another path keeps only the namespace of the present query. */
export function href({ path, query }: Target): string {
  const all = { ...(path ? { ns: namespace() } : route.value.query), ...query };
  const text = String(new URLSearchParams(Object.entries(all).filter(([, value]) => value)));
  return `#/${(path ?? route.value.path).map(encodeURIComponent).join("/")}${text && `?${text}`}`;
}

export function navigate(target: Target, replaces = false) {
  if (!mayOpen(target.path)) return;
  history[replaces ? "replaceState" : "pushState"](null, "", href(target));
  route.value = parse();
}
