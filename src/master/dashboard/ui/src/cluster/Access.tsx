// Gives a user a kubeconfig as `kontiki kubeconfig create` does, lists who has access, and revokes it.

import { useState } from "preact/hooks";
import { call, ignoring, post, type KubeObject } from "../api";
import { Command, Confirm, download, Field, useTask } from "../forms";
import { useList } from "../live";
import { Card, Problem } from "../parts";
import { apiPath, byId, listPath, may } from "../resources";
import { namespace as selectedNamespace } from "../router";
import { toYaml } from "../yaml";
import { issue, SIGNER } from "./certificate";
import { ADDRESS_PATTERN, Needs, useClusterInfo, useConfig, type Permission } from "./common";
import { bindingId, binds, RBAC, RESERVED, REVOCATIONS, useSubjects, type User } from "./subjects";
import { accessText, bindingName, describe, Users } from "./Users";

/** No namespace has this name. */
const WHOLE_CLUSTER = "*";
const ROLES: Record<string, string> = {
  view: "Reads most objects, but no Secrets.",
  edit: "Changes workloads, and reads Secrets.",
  admin: "As edit, and gives others access to the namespace.",
  "cluster-admin": "Can do anything.",
};
const TO_LIST: Permission[] = [
  ["list", `rolebindings.${RBAC}`],
  ["list", `clusterrolebindings.${RBAC}`],
  ["list", REVOCATIONS],
];
const TO_GRANT: Permission[] = [
  ["create", "certificatesigningrequests.certificates.k8s.io"],
  ["patch", "certificatesigningrequests.certificates.k8s.io/approval"],
  ["approve", "signers.certificates.k8s.io", { name: SIGNER }],
];

interface Granted {
  user: string;
  access: string;
  fileName: string;
  kubeconfig: string;
  expires?: string;
}

/** The name in the kubeconfigs of masters, if the user may read the ClusterConfig. */
function clusterName(config: KubeObject | undefined): string | undefined {
  const pin: string | undefined = config?.status.ca?.pin;
  return config?.spec.cluster?.name ?? (pin && `kontiki-${pin.split(":")[1].slice(0, 8)}`);
}

async function grant(values: Record<string, string>, cas: string, config: KubeObject | undefined): Promise<Granted> {
  const { user, role, namespace: scope, days, address } = values;
  if (!role || !scope) throw new Error("Choose a role, and what it applies to.");
  const namespace = scope === WHOLE_CLUSTER ? "" : scope;
  if (!user || RESERVED.test(user)) throw new Error("The name of a user must not be empty, or begin with system: or kube-apiserver.");
  if (/[\p{Cc}\p{Cf}]/u.test(user)) throw new Error(`The name ${user} has an invisible character. Type it instead of pasting it.`);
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
    if (existing.roleRef.name !== role || !binds(existing, "User", user))
      throw new Error(`The ${resource.kind} ${name} exists with other content. Delete it first.`);
  }
  const { certificate, key, expires } = await issue(user, Number(days) * 86400);
  await post(apiPath(resource, namespace), binding).catch(ignoring(409));
  // Of entries with one name in merged files, kubectl takes the first.
  const context = `${user}@${clusterName(config) ?? address}`;
  const entries = { cluster: `${clusterName(config) ?? "kontiki"}/${address}`, user: `${context}/${address}` };
  const kubeconfig = toYaml({
    apiVersion: "v1",
    kind: "Config",
    clusters: [{ name: entries.cluster, cluster: { server: `https://${address}`, "certificate-authority-data": cas } }],
    users: [{ name: entries.user, user: { "client-certificate-data": certificate, "client-key-data": key } }],
    contexts: [{ name: context, context: { ...entries, namespace: namespace || undefined } }],
    "current-context": context,
  });
  const fileName = `${user.replace(/[^\w@.-]|^[.-]/g, "_")}.kubeconfig`;
  download(fileName, kubeconfig);
  return { user, access: accessText(role, namespace), fileName, kubeconfig, expires };
}

function Grant({ users }: { users: User[] }) {
  const task = useTask();
  const { address, cas, error } = useClusterInfo();
  const config = useConfig(may("list", "clusterconfigs.kontiki.dev"));
  const listed = useList(listPath("namespaces"), {}, true).items.flatMap(({ metadata }) =>
    metadata.deletionTimestamp ? [] : [metadata.name],
  );
  const namespaces = may("list", "namespaces") ? listed : [selectedNamespace()].filter(Boolean);
  const [toConfirm, setToConfirm] = useState<Record<string, string>>();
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
    setGranted(await grant(values, cas!, config));
    setChoice({ user: "", role, namespace: namespace === WHOLE_CLUSTER ? "" : namespace });
  };
  return (
    <>
      <Card wide title="Give someone access">
        <form onSubmit={task.onSubmit(async (values) => (values.namespace === WHOLE_CLUSTER ? setToConfirm(values) : submit(values)))}>
          <div class="fields">
            <Field label="User name" hint={kept.length > 0 && `This user exists, and keeps ${kept.map(describe).join(", ")}.`}>
              <input name="user" required maxLength={64} autocomplete="off" value={user} onInput={choose} />
            </Field>
            <Field label="Role" hint={ROLES[role]}>
              <select name="role" value={role} onInput={choose}>
                {[...Object.keys(ROLES), ...others].map((name) => (
                  <option key={name} value={name}>
                    {name}
                  </option>
                ))}
              </select>
            </Field>
            <Field label="Applies to">
              <select
                name="namespace"
                required
                value={[...namespaces, WHOLE_CLUSTER].includes(namespace) ? namespace : ""}
                onInput={choose}
              >
                <option value="">Choose…</option>
                {namespaces.map((name) => (
                  <option key={name} value={name}>
                    Namespace {name}
                  </option>
                ))}
                <option value={WHOLE_CLUSTER}>The whole cluster</option>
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
      {toConfirm && (
        <Confirm
          title={`Give ${toConfirm.user} the role ${accessText(toConfirm.role)}?`}
          button="Give access"
          isDanger
          run={() => submit(toConfirm)}
          onClose={() => setToConfirm(undefined)}
        >
          <p>The role applies in every namespace, also in kube-system and in those that are created later. {ROLES[toConfirm.role]}</p>
        </Confirm>
      )}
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

function Page() {
  const { users, groups, error } = useSubjects();
  return (
    <div class="cards">
      <Problem text={error} />
      <Needs to="issue a kubeconfig" all={TO_GRANT}>
        <Grant users={users} />
      </Needs>
      <Users users={users} groups={groups} />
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
