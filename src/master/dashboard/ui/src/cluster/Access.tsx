// Gives a user a kubeconfig as `kontiki kubeconfig create` does, lists who has access, and revokes it.

import { useState } from "preact/hooks";
import { call, ignoring, post, sleep, type KubeObject } from "../api";
import { Command, ConfirmButton, download, Field, useTask } from "../forms";
import { useList } from "../live";
import { toYaml } from "../manifests";
import { age, Badge, Card, now, Problem, Table } from "../parts";
import { apiPath, byId, listPath, objectHref } from "../resources";
import { namespace as selectedNamespace } from "../router";
import { session } from "../session";
import { issue } from "./certificate";
import { ADDRESS_PATTERN, Needs, useClusterInfo, useMachines, type Permission } from "./common";

const RBAC = "rbac.authorization.k8s.io";
const REVOCATIONS = "revocations.kontiki.dev";
const ROLES: Record<string, string> = {
  view: "Reads most objects, but no Secrets.",
  edit: "Changes workloads, and reads Secrets.",
  admin: "As edit, and gives others access to the namespace.",
  "cluster-admin": "Can do anything.",
};
/** The components of the cluster. A revocation of the API server's own user would cut it off from the kubelets. */
const RESERVED = /^(system:|kube-apiserver)/;
const TO_LIST: Permission[] = [
  ["list", `rolebindings.${RBAC}`],
  ["list", `clusterrolebindings.${RBAC}`],
  ["list", REVOCATIONS],
];
const TO_GRANT: Permission[] = [
  ["create", "certificatesigningrequests.certificates.k8s.io"],
  ["patch", "certificatesigningrequests.certificates.k8s.io/approval"],
  ["approve", "signers.certificates.k8s.io", { name: "kubernetes.io/kube-apiserver-client" }],
];

interface User {
  name: string;
  bindings: KubeObject[];
  /** The newest certificate that a master has seen. */
  certificate?: { groups?: string[]; issuedAt?: string; notAfter: string; lastSeen: string };
  revokedAt?: string;
}

interface Granted {
  user: string;
  access: string;
  fileName: string;
  kubeconfig: string;
  expires?: string;
}

const bindingId = (namespace?: string) => `${namespace ? "rolebindings" : "clusterrolebindings"}.${RBAC}`;
const bindingName = (user: string, role: string) => `kontiki:${user}:${role}`.replace(/[/%]/g, "-");
const accessText = (role: string, namespace?: string) => `${role} in ${namespace || "the whole cluster"}`;
const describe = ({ roleRef, metadata }: KubeObject) => accessText(roleRef.name, metadata.namespace);
const bindsUser = (binding: KubeObject, user: string) => binding.subjects?.some((s: any) => s.kind === "User" && s.name === user);

function useUsers(): { users: User[]; error?: string } {
  const lists = [bindingId(), bindingId("any"), REVOCATIONS].map((id) => useList(apiPath(byId(id)!)));
  const [bindings, revocations] = [[...lists[0].items, ...lists[1].items], lists[2].items];
  const clients = useMachines()
    .items.flatMap((machine) => (machine.status?.raft && machine.status.observed?.clients) || [])
    .sort((a, b) => (b.issuedAt ?? "").localeCompare(a.issuedAt ?? "") || b.lastSeen.localeCompare(a.lastSeen));
  const names: string[] = [
    ...bindings.flatMap((binding) => (binding.subjects ?? []).flatMap((s: any) => (s.kind === "User" ? [s.name] : []))),
    ...clients.map((client) => client.user),
    ...revocations.flatMap(({ spec }) => spec.user ?? []),
  ];
  const users = [...new Set(names)]
    .filter((name) => !RESERVED.test(name))
    .sort()
    .map((name) => ({
      name,
      bindings: bindings.filter((binding) => bindsUser(binding, name)),
      certificate: clients.find((client) => client.user === name),
      revokedAt: revocations
        .flatMap(({ spec, metadata }) => (spec.user === name ? [metadata.creationTimestamp!] : []))
        .sort()
        .at(-1),
    }));
  return { users, error: lists.find((list) => list.error)?.error };
}

async function grant({ user, role, namespace, days, address }: Record<string, string>, cas: string): Promise<Granted> {
  if (!user || RESERVED.test(user)) throw new Error("The name of a user must not be empty, or begin with system: or kube-apiserver.");
  const resource = byId(bindingId(namespace))!;
  const name = bindingName(user, role);
  const binding = {
    metadata: { name },
    roleRef: { apiGroup: RBAC, kind: "ClusterRole", name: role },
    subjects: [{ apiGroup: RBAC, kind: "User", name: user }],
  };
  // A refused binding must not leave a certificate behind, nor a refused certificate a binding.
  if (!(await post(`${apiPath(resource, namespace)}?dryRun=All`, binding).catch(ignoring(409)))) {
    const existing = await call(apiPath(resource, namespace, name));
    if (existing.roleRef.name !== role || !bindsUser(existing, user))
      throw new Error(`The ${resource.kind} ${name} exists with other content. Delete it first.`);
  }
  const { certificate, key, expires } = await issue(user, Number(days) * 86400);
  await post(apiPath(resource, namespace), binding).catch(ignoring(409));
  const context = `${user}@kontiki`;
  const kubeconfig = toYaml({
    apiVersion: "v1",
    kind: "Config",
    clusters: [{ name: "kontiki", cluster: { server: `https://${address}`, "certificate-authority-data": cas } }],
    users: [{ name: user, user: { "client-certificate-data": certificate, "client-key-data": key } }],
    contexts: [{ name: context, context: { cluster: "kontiki", user, namespace: namespace || undefined } }],
    "current-context": context,
  });
  const fileName = `${user.replace(/[^\w@.-]|^[.-]/g, "_")}.kubeconfig`;
  download(fileName, kubeconfig);
  return { user, access: accessText(role, namespace), fileName, kubeconfig, expires };
}

function Grant({ users }: { users: User[] }) {
  const task = useTask();
  const { address, cas, error } = useClusterInfo();
  const namespaces = useList(listPath("namespaces"), {}, true).items.map((item) => item.metadata.name);
  const others = useList(listPath(`clusterroles.${RBAC}`), {}, true)
    .items.map((item) => item.metadata.name)
    .filter((name) => !(name in ROLES) && !/^(system|kubeadm):/.test(name));
  const [{ user, role, namespace }, setChoice] = useState({ user: "", role: "view", namespace: selectedNamespace() });
  const choose = ({ currentTarget }: Event) => {
    const { name, value } = currentTarget as HTMLInputElement;
    setChoice((before) => ({ ...before, [name]: value }));
  };
  const [granted, setGranted] = useState<Granted>();
  const kept = users.find(({ name }) => name === user.trim())?.bindings ?? [];
  const submit = async (values: Record<string, string>) => {
    setGranted(undefined);
    setGranted(await grant(values, cas!));
    setChoice({ user: "", role, namespace });
  };
  return (
    <>
      <Card wide title="Give someone access">
        <form onSubmit={task.onSubmit(submit)}>
          <div class="fields">
            <Field label="User name" hint={kept.length > 0 && `This user exists, and keeps ${kept.map(describe).join(", ")}.`}>
              <input name="user" required maxLength={64} autocomplete="off" value={user} onInput={choose} />
            </Field>
            <Field label="Role" hint={ROLES[role]}>
              <select name="role" value={role} onInput={choose}>
                {[...Object.keys(ROLES), ...others].map((name) => (
                  <option value={name}>{name}</option>
                ))}
              </select>
            </Field>
            <Field label="Applies to">
              <select name="namespace" value={namespace} onInput={choose}>
                <option value="">The whole cluster</option>
                {namespaces.map((name) => (
                  <option value={name}>Namespace {name}</option>
                ))}
              </select>
            </Field>
            <Field label="Expires in (days)">
              <input name="days" type="number" required min={1} max={3650} defaultValue="30" />
            </Field>
            <Field label="Address of the control plane" hint="HOST:PORT, as the user reaches it.">
              <input name="address" required pattern={ADDRESS_PATTERN} defaultValue={address} />
            </Field>
          </div>
          <Problem text={task.error ?? error} />
          <button class="primary" disabled={task.isBusy || !cas}>
            Create and download the kubeconfig
          </button>
        </form>
      </Card>
      {granted && users.some(({ name, bindings }) => name === granted.user && bindings.length > 0) && (
        <section class="health good wide" role="status">
          <div class="title">
            <strong>
              {granted.user} has the role {granted.access}
              {granted.expires && `, until ${granted.expires.slice(0, 10)}`}.
            </strong>
            <div class="buttons">
              <button onClick={() => download(granted.fileName, granted.kubeconfig)}>Download again</button>
            </div>
          </div>
          <p>Send {granted.fileName} over a private channel. It has the only copy of the key. With it, your colleague runs:</p>
          <Command label="Commands for the user" text={`export KUBECONFIG=$PWD/${granted.fileName}\nkubectl get pods\nkontiki dashboard`} />
        </section>
      )}
    </>
  );
}

/** Bindings that someone else has written may have other subjects, or come back from Git. */
function Revoke({ user: { name, bindings } }: { user: User }) {
  const own = bindings.filter(
    (binding) => binding.metadata.name === bindingName(name, binding.roleRef.name) && binding.subjects.length === 1,
  );
  const others = bindings.filter((binding) => !own.includes(binding));
  const run = async () => {
    const spec = { user: name, reason: `revoked by ${session.value!.user} in the dashboard` };
    await post(apiPath(byId(REVOCATIONS)!), {
      apiVersion: "kontiki.dev/v1",
      kind: "Revocation",
      metadata: { generateName: "revocation-" },
      spec,
    });
    // A revocation covers the whole second of its creation, and the next step may be a new certificate.
    await sleep(1000);
    for (const { metadata } of own) {
      const path = apiPath(byId(bindingId(metadata.namespace))!, metadata.namespace, metadata.name);
      await call(path, { method: "DELETE", body: { preconditions: { uid: metadata.uid } } }).catch(ignoring(404));
    }
  };
  return (
    <ConfirmButton title={`Revoke the access of ${name}?`} label={`Revoke ${name}`} button="Revoke" isDanger run={run}>
      <p>All certificates that {name} has now are refused at once, and their dashboard sessions end.</p>
      {own.length > 0 && <p>These roles are removed: {own.map(describe).join(", ")}.</p>}
      {others.length > 0 && (
        <p class="health warn">
          These roles stay bound, and still apply if {name} logs in with a token or OpenID Connect: {others.map(describe).join(", ")}.
        </p>
      )}
    </ConfirmButton>
  );
}

function Users({ users }: { users: User[] }) {
  const rows = users.map((user) => {
    const { name, bindings, certificate, revokedAt } = user;
    const isRevoked =
      revokedAt && !((certificate?.issuedAt ?? "") > revokedAt) && !bindings.some((b) => b.metadata.creationTimestamp! > revokedAt);
    const roles = [
      ...bindings.map((binding) => <a href={objectHref(bindingId(binding.metadata.namespace), binding.metadata)}>{describe(binding)}</a>),
      ...(certificate?.groups ?? []).filter((group) => group !== "system:authenticated").map((group) => `group ${group}`),
    ];
    const expires = certificate && (Date.parse(certificate.notAfter) > now.value ? `expires in ${age(certificate.notAfter)}` : "expired");
    return [
      <span class="message">{name}</span>,
      <span class="message">{roles.map((role, index) => [index > 0 && ", ", role])}</span>,
      isRevoked ? <Badge tone="bad">revoked {age(revokedAt)} ago</Badge> : (expires ?? <span class="quiet">not seen yet</span>),
      certificate?.lastSeen.slice(0, 10),
      <div class="buttons">{name === session.value!.user ? <span class="quiet">you</span> : <Revoke user={user} />}</div>,
    ];
  });
  return (
    <Card wide title="Users">
      <Table titles={["User", "Roles", "Certificate", "Last used", "Actions"]} rows={rows} keys={users.map(({ name }) => name)} />
    </Card>
  );
}

function Page() {
  const { users, error } = useUsers();
  return (
    <div class="cards">
      <Problem text={error} />
      <Needs to="issue a kubeconfig" all={TO_GRANT}>
        <Grant users={users} />
      </Needs>
      <Users users={users} />
    </div>
  );
}

export default function Access() {
  return (
    <Needs to="manage access" all={TO_LIST}>
      <Page />
    </Needs>
  );
}
