// Reads the fields that many kinds of objects share.

import type { Condition, KubeObject } from "./api";

export const condition = (object: KubeObject | undefined, type: string): Condition | undefined =>
  object?.status?.conditions?.find((c: Condition) => c.type === type);

export const isReady = (object: KubeObject) => condition(object, "Ready")?.status === "True";

export const owns = (owner: KubeObject, object: KubeObject) => !!object.metadata.ownerReferences?.some((o) => o.uid === owner.metadata.uid);

export const qualifiedName = ({ metadata }: KubeObject) => (metadata.namespace ? `${metadata.namespace}/${metadata.name}` : metadata.name);

export const hasEnded = (pod: KubeObject) => /Succeeded|Failed/.test(pod.status?.phase);

export function containerStatus({ status }: KubeObject, name: string) {
  const all = [status?.initContainerStatuses, status?.containerStatuses, status?.ephemeralContainerStatuses];
  return all.flat().find((found) => found?.name === name);
}

/** The state of a pod in one word. */
export function podState(pod: KubeObject): string {
  const waiting = pod.status?.containerStatuses?.find((c: any) => c.state.waiting)?.state.waiting.reason;
  if (pod.metadata.deletionTimestamp) return "Terminating";
  return isReady(pod) ? "Ready" : (waiting ?? (pod.status?.phase === "Running" ? "NotReady" : pod.status?.phase));
}
