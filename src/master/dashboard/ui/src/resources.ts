// The resources that the cluster serves, and what the user may do with them.

import { signal } from "@preact/signals";
import { ApiError, call, withQuery, type KubeObject, type Metadata } from "./api";
import { href } from "./router";

export interface Resource {
  /** The plural with the group, as in `deployments.apps`. */
  id: string;
  group: string;
  apiVersion: string;
  plural: string;
  kind: string;
  /** What kubectl accepts for it, as in `svc`, `service` and `services`. */
  aliases: string[];
  namespaced: boolean;
  verbs: string[];
  subresources: string[];
}

interface Rule {
  verbs: string[];
  apiGroups?: string[];
  resources?: string[];
  resourceNames?: string[];
}

export const resources = signal<Resource[]>([]);
/** The rules of the user in the selected namespace, and those that hold everywhere. */
const rules = signal<{ selected: Rule[]; everywhere: Rule[] }>({ selected: [], everywhere: [] });

async function discover(): Promise<Resource[]> {
  const headers = { Accept: "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList" };
  const groups = (await Promise.all([call("/api", { headers }), call("/apis", { headers })])).flatMap((list) => list.items);
  const found = new Map<string, Resource>();
  for (const { metadata, versions } of groups) {
    const group: string = metadata?.name ?? "";
    // The preferred version comes first.
    for (const { version, resources = [] } of versions ?? []) {
      for (const { resource: plural, responseKind, scope, shortNames = [], verbs = [], subresources = [] } of resources) {
        const id = group ? `${plural}.${group}` : plural;
        if (found.has(id) || !verbs.includes("watch")) continue;
        const apiVersion = group ? `${group}/${version}` : version;
        const names = subresources.map((s: { subresource: string }) => s.subresource);
        found.set(id, {
          id,
          group,
          apiVersion,
          plural,
          kind: responseKind.kind,
          aliases: [...shortNames, responseKind.kind.toLowerCase(), plural, id],
          namespaced: scope === "Namespaced",
          verbs,
          subresources: names,
        });
      }
    }
  }
  return [...found.values()];
}

async function rulesIn(namespace: string): Promise<Rule[]> {
  try {
    const review = await call("/apis/authorization.k8s.io/v1/selfsubjectrulesreviews", { method: "POST", body: { spec: { namespace } } });
    return review.status.resourceRules ?? [];
  } catch (error) {
    // A dead webhook fails the review. The page then hides nothing, so that the webhook can be removed here.
    if (error instanceof ApiError && error.code === 500) return [{ verbs: ["*"], apiGroups: ["*"], resources: ["*"] }];
    throw error;
  }
}

export async function loadResources(namespace: string) {
  // No namespace can have this name, so only cluster-wide rules apply in it.
  const [all, everywhere, selected] = await Promise.all([discover(), rulesIn("all.namespaces"), namespace ? rulesIn(namespace) : null]);
  rules.value = { everywhere, selected: selected ?? everywhere };
  resources.value = all;
}

export const byId = (id: string) => resources.value.find((r) => r.id === id);

export function byKind(apiVersion: string, kind: string) {
  const group = apiVersion.includes("/") ? apiVersion.split("/")[0] : "";
  return resources.value.find((r) => r.kind === kind && r.group === group);
}

/** Whether a rule allows a verb. It only hides what would fail: the API server decides. */
export function may(verb: string, id: string, subresource = "", where: "selected" | "everywhere" = "selected"): boolean {
  const resource = byId(id);
  const has = (list: string[] | undefined, wanted: string) => list?.includes(wanted) || list?.includes("*");
  const allows = (rule: Rule) =>
    has(rule.verbs, verb) &&
    has(rule.apiGroups, resource!.group) &&
    has(rule.resources, subresource ? `${resource!.plural}/${subresource}` : resource!.plural) &&
    !(verb === "list" && rule.resourceNames?.length);
  return !!resource && rules.value[resource.namespaced ? where : "everywhere"].some(allows);
}

/** The path of a collection, or of an object in it. */
export function apiPath({ group, apiVersion, plural, namespaced }: Resource, namespace = "", name = ""): string {
  const parts = [...(namespaced && namespace ? ["namespaces", namespace] : []), plural, ...(name ? [name] : [])];
  return `/${group ? "apis" : "api"}/${apiVersion}/${parts.map(encodeURIComponent).join("/")}`;
}

/** The objects of a collection, read once. */
export async function list(id: string, namespace = "", query: Record<string, string> = {}): Promise<KubeObject[]> {
  return (await call(withQuery(apiPath(byId(id)!, namespace), query))).items ?? [];
}

/** The kinds whose pods have the labels of `spec.selector`. */
export const WORKLOADS = ["deployments.apps", "replicasets.apps", "statefulsets.apps", "daemonsets.apps", "jobs.batch"];
/** The workloads that roll changes out, and keep their revisions. */
export const ROLLED_OUT = ["deployments.apps", "statefulsets.apps", "daemonsets.apps"];

/** The path of a collection if the user may list it. */
export const listPath = (id: string, namespace = "") => (may("list", id) ? apiPath(byId(id)!, namespace) : null);

export function objectHref(id: string, { namespace, name }: Pick<Metadata, "namespace" | "name">): string {
  return href({ path: namespace && byId(id)?.namespaced ? [id, namespace, name] : [id, name] });
}

/** A label selector as text. */
export function selectorText(selector: any): string {
  const labels = Object.entries(selector?.matchLabels ?? {}).map(([key, value]) => `${key}=${value}`);
  const expressions = (selector?.matchExpressions ?? []).map(({ key, operator, values }: any) =>
    values?.length ? `${key} ${operator.toLowerCase()} (${values})` : operator === "Exists" ? key : `!${key}`,
  );
  return [...labels, ...expressions].join(",");
}
