// Who has access: the subjects of bindings, with their certificates and revocations.

import { useEffect, useState } from "preact/hooks";
import type { KubeObject } from "../api";
import { useList } from "../live";
import { condition } from "../objects";
import { apiPath, byId, listPath } from "../resources";
import { SIGNER, summarize, type Certificate } from "./certificate";
import { useMachines } from "./common";

export const RBAC = "rbac.authorization.k8s.io";
export const REVOCATIONS = "revocations.kontiki.dev";
/** The components of the cluster. A revocation of the API server's own user would cut it off from the kubelets. */
export const RESERVED = /^(system:|kube-apiserver)/;
/** The built-in groups of which users are members. */
const OF_USERS = /^system:(authenticated|unauthenticated|masters)$/;

export interface Subject {
  name: string;
  bindings: KubeObject[];
}

export interface User extends Subject {
  /** Those that no revocation covers, the one that expires last first. */
  certificates: Certificate[];
  /** The time of the last revocation of the user, or of one of its certificates. */
  revokedAt?: string;
  lastSeen?: string;
}

type BoundSubject = { kind: string; name: string };

export const bindingId = (namespace?: string) => `${namespace ? "rolebindings" : "clusterrolebindings"}.${RBAC}`;
export const binds = (binding: KubeObject, kind: string, name: string) =>
  binding.subjects?.some((s: BoundSubject) => s.kind === kind && s.name === name);

/** As at the API server, a revocation covers the whole second of its creation. */
function covers({ spec, metadata }: KubeObject, { user, fingerprint, issuedAt }: Certificate): boolean {
  if (!spec.user) return spec.fingerprint === fingerprint;
  return spec.user === user && (!issuedAt || Date.parse(issuedAt) < Date.parse(metadata.creationTimestamp!) + 1000);
}

/** The certificates of the last hour's requests, which no master may have seen yet. */
function useIssued(): Certificate[] {
  const { items } = useList(listPath("certificatesigningrequests.certificates.k8s.io"), { fieldSelector: `spec.signerName=${SIGNER}` });
  const [issued, setIssued] = useState<Certificate[]>([]);
  useEffect(() => {
    let isCurrent = true;
    const read = async (request: KubeObject) => {
      const approval = condition(request, "Approved") as { lastUpdateTime?: string } | undefined;
      return { ...(await summarize(request.status.certificate)), issuedAt: approval?.lastUpdateTime ?? request.metadata.creationTimestamp };
    };
    Promise.allSettled(items.filter((request) => request.status?.certificate).map(read)).then(
      (results) => isCurrent && setIssued(results.flatMap((result) => (result.status === "fulfilled" ? [result.value] : []))),
    );
    return () => (isCurrent = false);
  }, [items]);
  return issued;
}

export function useSubjects(): { users: User[]; groups: Subject[]; error?: string } {
  const lists = [bindingId(), bindingId("any"), REVOCATIONS].map((id) => useList(apiPath(byId(id)!)));
  const [bindings, revocations] = [[...lists[0].items, ...lists[1].items], lists[2].items];
  const seen: Certificate[] = useMachines().items.flatMap((machine) => (machine.status?.raft && machine.status.observed?.clients) || []);
  const all = [...seen, ...useIssued().filter(({ fingerprint }) => !seen.some((other) => other.fingerprint === fingerprint))];
  const bound = (kind: string): string[] =>
    bindings.flatMap(({ subjects }) => (subjects ?? []).flatMap((s: BoundSubject) => (s.kind === kind ? [s.name] : [])));
  const latest = (times: (string | undefined)[]) => times.filter(Boolean).sort().at(-1);
  const user = (name: string): User => {
    const own = all.filter((certificate) => certificate.user === name);
    const against = revocations.filter((revocation) => revocation.spec.user === name || own.some((c) => covers(revocation, c)));
    return {
      name,
      bindings: bindings.filter((binding) => binds(binding, "User", name)),
      certificates: own.filter((c) => !against.some((r) => covers(r, c))).sort((a, b) => Date.parse(b.notAfter) - Date.parse(a.notAfter)),
      revokedAt: latest(against.map(({ metadata }) => metadata.creationTimestamp)),
      lastSeen: latest(own.map(({ lastSeen }) => lastSeen)),
    };
  };
  // The bindings that the cluster gives to everyone would only clutter the table.
  const isShown = (group: string, { metadata }: KubeObject) =>
    !RESERVED.test(group) || (OF_USERS.test(group) && !/^(system|kubeadm|kontiki):/.test(metadata.name));
  const group = (name: string) => ({
    name,
    bindings: bindings.filter((binding) => binds(binding, "Group", name) && isShown(name, binding)),
  });
  const names = [...bound("User"), ...all.map((certificate) => certificate.user), ...revocations.flatMap(({ spec }) => spec.user ?? [])];
  return {
    users: [...new Set(names)]
      .filter((name) => !RESERVED.test(name))
      .sort()
      .map(user),
    groups: [...new Set(bound("Group"))]
      .sort()
      .map(group)
      .filter(({ bindings }) => bindings.length),
    error: lists.find((list) => list.error)?.error,
  };
}
