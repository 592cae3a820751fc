// The containers, environment and mounts of a pod, and tables of pods.

import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { call, type KubeObject } from "../api";
import { useList } from "../live";
import { containerStatus, podState, qualifiedName } from "../objects";
import { age, Card, Cut, ObjectLink, State, Table, toneOf } from "../parts";
import { apiPath, byId, listPath, objectHref } from "../resources";
import { href } from "../router";
import { BoundedMeter, MEASURES, podBounds, quantity, sum, useUsage } from "../usage";

const PODS_MAX = 20;

const containersOf = ({ spec }: KubeObject): any[] => [...(spec.initContainers ?? []), ...spec.containers];
const wrapped = (content: ComponentChildren) => <span class="message">{content}</span>;

export function Containers({ pod }: { pod: KubeObject }) {
  const { usage, problem } = useUsage("pods", pod.metadata.namespace, { fieldSelector: `metadata.name=${pod.metadata.name}` });
  const rows = [...containersOf(pod), ...(pod.spec.ephemeralContainers ?? [])].map((container) => {
    const { name, image, resources } = container;
    const { state = {}, lastState, ready, restartCount } = containerStatus(pod, name) ?? {};
    const isDebug = pod.spec.ephemeralContainers?.includes(container);
    const text = state.running ? (isDebug ? "Debugging" : ready ? "Ready" : "Not ready") : (state.waiting ?? state.terminated)?.reason;
    const last = lastState?.terminated;
    return [
      name,
      wrapped(image),
      text && <State tone={toneOf(text) || "warn"}>{text}</State>,
      [restartCount, last && <small>{`${last.reason}, exit code ${last.exitCode}, ${age(last.finishedAt)} ago`}</small>],
      ...MEASURES.map(([measure]) => (
        <BoundedMeter
          measure={measure}
          used={usage.get(qualifiedName(pod))?.containers[name]?.[measure]}
          request={quantity(resources?.requests?.[measure])}
          limit={quantity(resources?.limits?.[measure] ?? pod.spec.resources?.limits?.[measure])}
        />
      )),
    ];
  });
  return (
    <Card wide title="Containers">
      <Table titles={["Name", "Image", "State", "Restarts", "CPU", "Memory"]} rows={rows} />
      <p class="quiet">{problem}</p>
    </Card>
  );
}

/** The data of ConfigMaps by their names. One that cannot be read is missing. */
function useConfigMaps(namespace: string | undefined, names: string[]) {
  const [found, setFound] = useState(new Map<string, Record<string, string>>());
  useEffect(() => {
    for (const name of new Set(names)) {
      const add = ({ data }: KubeObject) => setFound((all) => new Map(all).set(name, data ?? {}));
      call(apiPath(byId("configmaps")!, namespace, name)).then(add, () => {});
    }
  }, [String(names)]);
  return found;
}

/** The value of a `fieldRef`, as in `status.podIP` or `metadata.labels['app']`. */
function fieldOf(pod: KubeObject, fieldPath: string): string {
  const [, path, key] = fieldPath.match(/^([^[]*)(?:\['(.*)'\])?/)!;
  const value = [...path.split("."), ...(key ? [key] : [])].reduce((parent: any, name) => parent?.[name], pod);
  return Array.isArray(value) ? value.map(({ ip }) => ip).join(",") : (value ?? "");
}

/** The values of Secrets stay on the pages of those Secrets. */
export function Environment({ pod }: { pod: KubeObject }) {
  const { namespace } = pod.metadata;
  const containers = containersOf(pod);
  const references = containers.flatMap(({ env = [], envFrom = [] }) => [
    ...env.map((variable: any) => variable.valueFrom?.configMapKeyRef?.name),
    ...envFrom.map((source: any) => source.configMapRef?.name),
  ]);
  const configMaps = useConfigMaps(namespace, references.filter(Boolean));
  const link = (kind: string, { name, key }: any) => [<ObjectLink to={{ kind, namespace, name }} />, key && `, key ${key}`];
  const [hidden, unread] = ["hidden", "missing, or not readable"].map((text) => <span class="quiet">{text}</span>);
  const ofSource = ({ prefix = "", configMapRef, secretRef }: any): ComponentChildren[][] => {
    if (secretRef) return [[`${prefix}*`, hidden, link("Secret", secretRef)]];
    const [data, source] = [configMaps.get(configMapRef.name), link("ConfigMap", configMapRef)];
    return data ? Object.entries(data).map(([key, value]) => [prefix + key, value, source]) : [[`${prefix}*`, unread, source]];
  };
  const ofVariable = ({ name, value, valueFrom }: any): ComponentChildren[] => {
    const { configMapKeyRef: map, secretKeyRef, fieldRef, resourceFieldRef, fileKeyRef } = valueFrom ?? {};
    if (map) return [name, configMaps.get(map.name)?.[map.key] ?? unread, link("ConfigMap", map)];
    if (secretKeyRef) return [name, hidden, link("Secret", secretKeyRef)];
    if (fieldRef) return [name, fieldOf(pod, fieldRef.fieldPath), fieldRef.fieldPath];
    return [name, value, resourceFieldRef?.resource ?? (fileKeyRef && `file ${fileKeyRef.path} in ${fileKeyRef.volumeName}`)];
  };
  const rows = containers.flatMap(({ name, env = [], envFrom = [] }) =>
    [...envFrom.flatMap(ofSource), ...env.map(ofVariable)].map(([variable, value, source]) => [
      name,
      variable,
      wrapped(value),
      wrapped(source),
    ]),
  );
  return (
    <Card wide title="Environment">
      <Table titles={["Container", "Variable", "Value", "Source"]} rows={rows} />
      {configMaps.size > 0 && <small>These are the current values of ConfigMaps. A container keeps those from its start.</small>}
    </Card>
  );
}

function volumeSource({ metadata }: KubeObject, { name, ...source }: any): ComponentChildren {
  const link = (kind: string, name: string) => <ObjectLink to={{ kind, namespace: metadata.namespace, name }} />;
  const { configMap, secret, persistentVolumeClaim, ephemeral, projected, hostPath, csi, nfs, image } = source;
  if (configMap) return link("ConfigMap", configMap.name);
  if (secret) return link("Secret", secret.secretName ?? secret.name);
  if (persistentVolumeClaim || ephemeral)
    return link("PersistentVolumeClaim", persistentVolumeClaim?.claimName ?? `${metadata.name}-${name}`);
  if (projected) return (projected.sources ?? []).map((part: any, index: number) => [index > 0 && ", ", volumeSource({ metadata }, part)]);
  return [Object.keys(source)[0], hostPath?.path ?? csi?.driver ?? image?.reference ?? (nfs && `${nfs.server}:${nfs.path}`)]
    .join(" ")
    .trim();
}

export function Mounts({ pod }: { pod: KubeObject }) {
  const rows = containersOf(pod).flatMap(({ name: container, volumeMounts = [] }) =>
    volumeMounts.map(({ name, mountPath, readOnly, subPath, subPathExpr }: any) => {
      const volume = pod.spec.volumes.find((volume: any) => volume.name === name);
      const isReadOnly = readOnly || volume.configMap || volume.secret || volume.projected || volume.downwardAPI || volume.image;
      const part = subPath || subPathExpr;
      return [
        container,
        wrapped(mountPath),
        wrapped([volumeSource(pod, volume), part && `, path ${part}`]),
        isReadOnly ? "read-only" : "read-write",
      ];
    }),
  );
  return (
    <Card wide title="Mounts">
      <Table titles={["Container", "Path", "Source", "Mode"]} rows={rows} />
    </Card>
  );
}

interface PodTableProps {
  pods: KubeObject[];
  /** Of all pods; empty for those of a node. */
  namespace: string;
  labelSelector?: string;
  /** With the labels, it selects exactly these pods. */
  fieldSelector?: string;
}

/** Pods with their usage. Of many, those without a measurement and those that use most memory. */
export function PodTable({ pods, namespace, labelSelector = "", fieldSelector = "" }: PodTableProps) {
  const { usage, problem } = useUsage("pods", namespace, { labelSelector });
  const memory = (pod: KubeObject) => usage.get(qualifiedName(pod))?.memory ?? Number.MAX_SAFE_INTEGER;
  const shown = pods.length > PODS_MAX ? [...pods].sort((a, b) => memory(b) - memory(a)).slice(0, PODS_MAX) : pods;
  const rows = shown.map((pod) => [
    <a href={objectHref("pods", pod.metadata)}>{pod.metadata.name}</a>,
    namespace ? pod.spec.nodeName : pod.metadata.namespace,
    <State tone={toneOf(podState(pod))}>{podState(pod)}</State>,
    sum((pod.status?.containerStatuses ?? []).map((c: any) => c.restartCount)),
    ...MEASURES.map(([measure]) => (
      <BoundedMeter measure={measure} used={usage.get(qualifiedName(pod))?.[measure]} {...podBounds(pod, measure)} />
    )),
  ]);
  const all = href({ path: ["pods"], query: { labels: labelSelector, fields: fieldSelector, ns: namespace } });
  return (
    <Card wide title="Pods">
      <Table titles={["Name", namespace ? "Node" : "Namespace", "State", "Restarts", "CPU", "Memory"]} rows={rows} />
      <Cut shown={rows.length} total={pods.length} all={all} />
      <p class="quiet">{problem}</p>
    </Card>
  );
}

export function SelectedPods({ namespace, labelSelector }: { namespace: string; labelSelector: string }) {
  const { items, isLoaded, error } = useList(listPath("pods", namespace), { labelSelector });
  return isLoaded && !error ? <PodTable pods={items} namespace={namespace} labelSelector={labelSelector} /> : null;
}
