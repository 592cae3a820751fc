// The capacity, addresses and pods of a node.

import type { KubeObject } from "../api";
import { useList } from "../live";
import { hasEnded } from "../objects";
import { Badge, Card, Facts, ObjectLink, Table } from "../parts";
import { listPath, may } from "../resources";
import { amountText, bytesText, MEASURES, Meter, podAmount, quantity, sum, useUsage } from "../usage";
import { PodTable } from "./Pod";

function Capacity({ node, pods }: { node: KubeObject; pods?: KubeObject[] }) {
  const { name } = node.metadata;
  const { capacity = {}, allocatable = {} } = node.status ?? {};
  const { usage, problem } = useUsage("nodes", "", { fieldSelector: `metadata.name=${name}` });
  const measured = MEASURES.map(([measure, title]) => {
    const limit = quantity(allocatable[measure]);
    const total = (kind: "requests" | "limits") => pods && sum(pods.map((pod) => podAmount(pod, kind, measure)));
    const meters = [usage.get(name)?.[measure], total("requests"), total("limits")].map((used) => <Meter {...{ measure, used, limit }} />);
    return [title, ...meters, amountText(measure, limit), amountText(measure, quantity(capacity[measure]))];
  });
  const others = Object.keys(capacity)
    .filter((key) => key !== "cpu" && key !== "memory" && quantity(capacity[key]) > 0)
    .map((key) => {
      const text = (amount: string) => (/storage|hugepages/.test(key) ? bytesText(quantity(amount)) : quantity(amount));
      const title = { pods: "Pods", "ephemeral-storage": "Ephemeral storage" }[key] ?? key;
      return [title, key === "pods" && pods?.length, "", "", text(allocatable[key]), text(capacity[key])];
    });
  return (
    <Card wide title="Capacity">
      <Table titles={["Resource", "Used", "Requests", "Limits", "Allocatable", "Capacity"]} rows={[...measured, ...others]} />
      <p class="quiet">{problem}</p>
    </Card>
  );
}

export function NodeCards({ node }: { node: KubeObject }) {
  const { metadata, spec, status } = node;
  const { items, isLoaded, error } = useList(listPath("pods"), { fieldSelector: `spec.nodeName=${metadata.name}` });
  const pods = isLoaded && !error ? items.filter((pod) => !hasEnded(pod)) : undefined;
  const addresses: { type: string; address: string }[] = status?.addresses ?? [];
  const ofType = (type: string) => addresses.flatMap((a) => (a.type === type ? [a.address] : [])).join(", ");
  const info = status?.nodeInfo ?? {};
  return (
    <>
      <Capacity node={node} pods={pods} />
      {pods && (
        <PodTable pods={pods} namespace="" fieldSelector={`spec.nodeName=${metadata.name},status.phase!=Succeeded,status.phase!=Failed`} />
      )}
      <Card title="Addresses">
        <Facts
          facts={{ ...Object.fromEntries(addresses.map(({ type }) => [type, ofType(type)])), "Pod CIDR": spec.podCIDRs?.join(", ") }}
        />
      </Card>
      <Card title="System">
        <Facts
          facts={{
            OS: info.osImage && `${info.osImage}, ${info.architecture}`,
            Kernel: info.kernelVersion,
            Runtime: info.containerRuntimeVersion,
            Taints: spec.taints?.map(({ key, value, effect }: any) => (
              <Badge tone="warn">{`${key}${value ? `=${value}` : ""}:${effect}`}</Badge>
            )),
            Settings: may("list", "machines.kontiki.dev") && (
              <ObjectLink to={{ apiVersion: "kontiki.dev/v1", kind: "Machine", name: metadata.name }} />
            ),
          }}
        />
      </Card>
    </>
  );
}
