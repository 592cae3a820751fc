// CPU and memory: what pods and nodes use, beside their requests, limits and capacity.

import { useMemo } from "preact/hooks";
import { withQuery, type KubeObject } from "./api";
import { usePoll } from "./live";
import { qualifiedName } from "./objects";

/** The master measures every ten seconds. */
const POLL_MS = 10000;
const METRICS = "/apis/metrics.k8s.io/v1beta1";
const DECIMAL: Record<string, number> = { n: -9, u: -6, m: -3, k: 3, M: 6, G: 9, T: 12, P: 15, E: 18 };
const BINARY = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];

export type Measure = "cpu" | "memory";
export const MEASURES: [Measure, string][] = [
  ["cpu", "CPU"],
  ["memory", "Memory"],
];
/** Cores and bytes. */
export type Amounts = Record<Measure, number>;

export function quantity(text: string | number = 0): number {
  const [, digits, suffix] = String(text).match(/^(.*?)([a-zA-Z]*)$/)!;
  return Number(digits) * (suffix in DECIMAL ? 10 ** DECIMAL[suffix] : 1024 ** Math.max(0, BINARY.indexOf(suffix)));
}

export function bytesText(bytes: number): string {
  const power = Math.max(0, Math.floor(Math.log2(bytes || 1) / 10));
  const value = bytes / 1024 ** power;
  return `${+value.toFixed(value < 100 ? 1 : 0)} ${BINARY[power]}B`;
}

export function amountText(measure: Measure, amount: number): string {
  if (measure === "memory") return bytesText(amount);
  return amount >= 1 ? `${+amount.toFixed(2)} ${amount === 1 ? "core" : "cores"}` : `${Math.ceil(+(amount * 1000).toFixed(3))}m`;
}

export const sum = (numbers: number[]) => numbers.reduce((a, b) => a + b, 0);

/** The containers that run for as long as their pod does. */
const lasting = ({ spec }: KubeObject): any[] => [
  ...spec.containers,
  ...(spec.initContainers ?? []).filter((c: any) => c.restartPolicy === "Always"),
];

/** The request or limit of a pod as the scheduler counts it. */
export function podAmount(pod: KubeObject, kind: "requests" | "limits", measure: Measure): number {
  const of = (holder: any) => quantity(holder.resources?.[kind]?.[measure]);
  let [sidecars, atStart] = [0, 0];
  for (const container of pod.spec.initContainers ?? []) {
    atStart = Math.max(atStart, sidecars + of(container));
    if (container.restartPolicy === "Always") sidecars += of(container);
  }
  const amount = of(pod.spec) || Math.max(atStart, sum(lasting(pod).map(of)));
  return amount + (amount || kind === "requests" ? quantity(pod.spec.overhead?.[measure]) : 0);
}

/** One container without a limit leaves its pod without one. */
export function podBounds(pod: KubeObject, measure: Measure) {
  const hasLimit = (holder: any) => holder.resources?.limits?.[measure];
  const isLimited = hasLimit(pod.spec) || lasting(pod).every(hasLimit);
  return { request: podAmount(pod, "requests", measure), limit: isLimited ? podAmount(pod, "limits", measure) : 0 };
}

export interface Usage extends Amounts {
  containers: Record<string, Amounts>;
}

/** The usage of pods or nodes by their qualified names, or why there is none. */
export function useUsage(of: "pods" | "nodes" | null, namespace = "", selectors: Record<string, string> = {}) {
  const path = of && withQuery(`${METRICS}${namespace && `/namespaces/${encodeURIComponent(namespace)}`}/${of}`, selectors);
  const { data, error } = usePoll<{ items: KubeObject[] | null }>(path, POLL_MS);
  const usage = useMemo(() => {
    const amounts = ({ usage }: any): Amounts => ({ cpu: quantity(usage.cpu), memory: quantity(usage.memory) });
    const entry = (item: KubeObject): [string, Usage] => {
      const parts: Amounts[] = (item.containers ?? [item]).map(amounts);
      const containers = Object.fromEntries((item.containers ?? []).map((c: any) => [c.name, amounts(c)]));
      return [qualifiedName(item), { cpu: sum(parts.map((p) => p.cpu)), memory: sum(parts.map((p) => p.memory)), containers }];
    };
    return new Map((data?.items ?? []).map(entry));
  }, [data]);
  const problem = error?.code === 403 ? `You do not have permission to list ${of} in metrics.k8s.io.` : error?.message;
  return { usage, problem: problem && `CPU and memory usage is not shown. ${problem}` };
}

interface MeterProps {
  measure: Measure;
  used?: number;
  request?: number;
  /** The limit of a pod, or what a node can allocate; 0 for none. */
  limit?: number;
}

/** A bar up to the limit, with a mark at the request. */
export function Meter({ measure, used, request = 0, limit = 0 }: MeterProps) {
  if (used === undefined) return <span class="quiet">–</span>;
  const end = limit || Math.max(request, used);
  const percent = (amount: number) => `${Math.min(100, (100 * amount) / end)}%`;
  const tone = limit && used >= 0.9 * limit ? "bad" : limit && used >= 0.75 * limit ? "warn" : "";
  return (
    <span class={`meter ${tone}`}>
      <span class={limit || request ? "bar" : "bar none"} aria-hidden="true">
        {end > 0 && <span style={{ width: percent(used) }} />}
        {request > 0 && <i style={{ left: percent(request) }} />}
      </span>
      {amountText(measure, used)}
      {limit > 0 && <span class="quiet">{Math.round((100 * used) / limit)}%</span>}
    </span>
  );
}

export function boundsText(measure: Measure, { request, limit }: { request: number; limit: number }): string {
  return `${request ? `request ${amountText(measure, request)}` : "no request"}, ${limit ? `limit ${amountText(measure, limit)}` : "no limit"}`;
}

/** A meter above the numbers that bound it. */
export function BoundedMeter(props: MeterProps & { request: number; limit: number }) {
  return (
    <>
      <Meter {...props} />
      <small>{boundsText(props.measure, props)}</small>
    </>
  );
}
