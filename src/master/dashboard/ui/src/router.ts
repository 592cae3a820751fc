// The state of the page is in the fragment of its address, so that the address can be shared:
// `#/deployments.apps/shop/web?tab=yaml&ns=shop`.

import { signal } from "@preact/signals";

interface Target {
  path?: string[];
  query?: Record<string, string>;
}

function parse(): Required<Target> {
  const [path, query] = location.hash.slice(1).split(/\?(.*)/);
  const decode = (part: string) => new URLSearchParams(`a=${part}`).get("a")!;
  return { path: path.split("/").filter(Boolean).map(decode), query: Object.fromEntries(new URLSearchParams(query)) };
}

export const route = signal(parse());
addEventListener("hashchange", () => (route.value = parse()));

/** The selected namespace; empty for all. */
export const namespace = () => route.value.query.ns ?? "";

/** The address of a target. Another path keeps only the namespace of the present query. */
export function href({ path, query }: Target): string {
  const all = { ...(path ? { ns: namespace() } : route.value.query), ...query };
  const text = String(new URLSearchParams(Object.entries(all).filter(([, value]) => value)));
  return `#/${(path ?? route.value.path).map(encodeURIComponent).join("/")}${text && `?${text}`}`;
}

export function navigate(target: Target, replaces = false) {
  history[replaces ? "replaceState" : "pushState"](null, "", href(target));
  route.value = parse();
}
