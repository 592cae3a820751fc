// What the pages about the cluster share: its objects, its address, and checks of permissions.

import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { post, type KubeObject } from "../api";
import { useList, usePoll } from "../live";
import { Problem } from "../parts";
import { listPath } from "../resources";
import { parseDocuments } from "../yaml";

export const CONFIG_PATH = "/apis/kontiki.dev/v1/clusterconfigs/cluster";
const CLUSTER_INFO_PATH = "/api/v1/namespaces/kube-public/configmaps/cluster-info";

/** The ClusterConfig, once it has a status. */
export function useConfig(mayRead = true): KubeObject | undefined {
  const [found] = useList(mayRead ? listPath("clusterconfigs.kontiki.dev") : null).items;
  return found?.status && found;
}

export const useMachines = () => useList(listPath("machines.kontiki.dev"));

/** The address at which other machines are likely to reach the API, and the cluster's CAs in base64. */
export function useClusterInfo(): { address?: string; cas?: string; error?: string } {
  const { data, error } = usePoll<KubeObject>(CLUSTER_INFO_PATH, 10000);
  const [read, setRead] = useState<{ cluster?: any; error?: Error }>({});
  useEffect(() => {
    if (!data) return;
    parseDocuments(data.data.kubeconfig)
      .then(([{ clusters }]) => setRead({ cluster: clusters[0].cluster }))
      .catch((error) => setRead({ error }));
  }, [data?.data.kubeconfig, read.error && data]);
  const { cluster } = read;
  const failure = error ?? read.error;
  if (!data || !cluster) return { error: failure && `The cluster's address and CA cannot be read: ${failure.message}` };
  const isForwarded = /^(localhost|127\.[\d.]+|\[::1\])$/.test(location.hostname);
  const { hostname, port } = isForwarded ? new URL(cluster.server) : location;
  return { address: `${hostname}:${port || 443}`, cas: cluster["certificate-authority-data"] };
}

/** For the attribute `pattern`. It admits nothing that a shell would interpret. */
export const ADDRESS_PATTERN = "([\\w.\\-]+|\\[[\\da-fA-F:]+\\]):\\d+";

/** A verb, a resource as in `deployments.apps/scale`, and the namespace or name to which they apply. */
export type Permission = [verb: string, resource: string, scope?: { namespace?: string; name?: string }];

export const READ_CONFIG: Permission = ["list", "clusterconfigs.kontiki.dev"];
export const CHANGE_CONFIG: Permission = ["patch", "clusterconfigs.kontiki.dev", { name: "cluster" }];
export const ADMINISTER: Permission = ["administer", "clusterconfigs.kontiki.dev"];

/** It only explains what would fail: the API server decides, also if the review fails. */
async function isAllowed([verb, text, scope]: Permission): Promise<boolean> {
  const [, resource, group, subresource] = text.match(/^([^./]+)\.?([^/]*)\/?(.*)/)!;
  const spec = { resourceAttributes: { verb, resource, group, subresource, ...scope } };
  return post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", { spec }).then(
    (review) => review.status.allowed,
    () => true,
  );
}

/** Shows its content to a user who has all permissions, and to others which ones they lack. */
export function Needs({ to, all, children }: { to: string; all: Permission[]; children?: ComponentChildren }) {
  const [missing, setMissing] = useState<Permission[]>();
  useEffect(() => {
    Promise.all(all.map(isAllowed)).then((allowed) => setMissing(all.filter((_, index) => !allowed[index])));
  }, []);
  if (!missing?.length) return missing ? <>{children}</> : null;
  const texts = missing.map(([verb, resource, scope]) => `\`${verb} ${resource}\`${scope?.namespace ? ` in ${scope.namespace}` : ""}`);
  return <Problem text={`You do not have permission to ${to}. Ask an administrator of the cluster for ${texts.join(", ")}.`} />;
}
