// Creates a bootstrap token as `kontiki token create` does, and follows the machines that join.

import { useRef, useState } from "preact/hooks";
import { call, ignoring, post, type KubeObject } from "../api";
import { Command, ConfirmButton, Field, useTask } from "../forms";
import { useList, usePoll } from "../live";
import { condition, isReady } from "../objects";
import { age, Badge, Card, now, Problem, Table, toneOf } from "../parts";
import { objectHref } from "../resources";
import { route } from "../router";
import { decodeBase64, textOf } from "../secrets";
import { ADDRESS_PATTERN, Needs, READ_CONFIG, useClusterInfo, useConfig, useMachines, type Permission } from "./common";

const SECRETS_PATH = "/api/v1/namespaces/kube-system/secrets";
const MASTERS_PATH = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes";
const SECRET_TYPE = "bootstrap.kubernetes.io/token";
const ALPHABET = "abcdefghijklmnopqrstuvwxyz0123456789";
const MASTER_GROUP = "system:bootstrappers:kontiki:server";
const ROLES: Record<string, { title: string; group: string; flags: string[] }> = {
  worker: { title: "Worker", group: "system:bootstrappers:kubeadm:default-node-token", flags: [] },
  master: { title: "Master", group: MASTER_GROUP, flags: ["--server"] },
  "master-worker": { title: "Master that runs pods", group: MASTER_GROUP, flags: ["--server", "--worker"] },
};
const PERMISSIONS: Permission[] = [
  READ_CONFIG,
  ["list", "machines.kontiki.dev"],
  ...["create", "list", "delete"].map((verb): Permission => [verb, "secrets", { namespace: "kube-system" }]),
];

/** The tab keeps the last invitation, so that it outlives a reload. A link that asks for a master must not find a worker's. */
const invitationKey = () => `invitation:${route.value.query.role ?? ""}`;

/** It has no credential: the secret half of the token is only in its Secret. */
interface Invitation {
  id: string;
  /** The command before and after the token. */
  words: [string[], string[]];
  isForMaster: boolean;
  created: string;
  expires: string;
}

const fieldOf = ({ data }: KubeObject, key: string) => textOf(decodeBase64(data?.[key])) ?? "";

function randomText(length: number): string {
  // Bytes beyond the last whole round of the alphabet would favour its first letters.
  const usable = [...crypto.getRandomValues(new Uint8Array(length))].filter((byte) => byte < 256 - (256 % ALPHABET.length));
  return usable.length < length ? randomText(length) : usable.map((byte) => ALPHABET[byte % ALPHABET.length]).join("");
}

async function invite({ role, hours, address, site }: Record<string, string>, pin: string): Promise<Invitation> {
  const [id, secret] = [randomText(6), randomText(16)];
  const expires = new Date(Date.now() + Number(hours) * 3600000).toISOString().replace(/\.\d+/, "");
  const { group, flags } = ROLES[role];
  const stringData = {
    "token-id": id,
    "token-secret": secret,
    "usage-bootstrap-authentication": "true",
    "usage-bootstrap-signing": "true",
    "auth-extra-groups": group,
    description: "created in the dashboard",
    expiration: expires,
  };
  const { metadata } = await post(SECRETS_PATH, {
    apiVersion: "v1",
    kind: "Secret",
    type: SECRET_TYPE,
    metadata: { name: `bootstrap-token-${id}` },
    stringData,
  });
  const words: Invitation["words"] = [
    ["kontiki join", address.startsWith("[") ? `'${address}'` : address, ...flags],
    [`--discovery-token-ca-cert-hash ${pin}`, ...(site ? [`--node-site ${site}`] : [])],
  ];
  const invitation = { id, words, created: metadata.creationTimestamp!, expires, isForMaster: group === MASTER_GROUP };
  sessionStorage.setItem(invitationKey(), JSON.stringify(invitation));
  return invitation;
}

/** A machine that joins again keeps its Machine, and gets new certificates. */
function hasJoinedSince({ metadata, status }: KubeObject, time: string): boolean {
  const issued: string[] = (status?.observed?.certificates ?? []).map(({ issuedAt }: { issuedAt: string }) => issuedAt);
  const isLater = (other: string) => Date.parse(other) >= Date.parse(time);
  return isLater(metadata.creationTimestamp!) || (issued.length > 0 && issued.every(isLater));
}

/** The address of a master for machines in other networks. */
function usePublicAddress(): string | undefined {
  const { data } = usePoll<KubeObject>(MASTERS_PATH, 60000);
  const locations: { externalAddress?: string }[] = JSON.parse(data?.metadata.annotations?.["kontiki.dev/locations"] ?? "[]");
  const ip = locations.find((location) => location.externalAddress)?.externalAddress;
  return ip && `${ip.includes(":") ? `[${ip}]` : ip}:${data!.ports[0].port}`;
}

function Form({ pin, onInvited }: { pin: string; onInvited: (invitation: Invitation) => void }) {
  const task = useTask();
  const [info, publicAddress] = [useClusterInfo(), usePublicAddress()];
  const [site, setSite] = useState("");
  const [address, setAddress] = useState<string>();
  return (
    <Card wide title="1. Choose its role">
      <form onSubmit={task.onSubmit((values) => invite(values, pin).then(onInvited))}>
        <div class="fields">
          <Field label="Role" hint="Workers run pods. Masters run the control plane; three survive the loss of one.">
            <select name="role">
              {Object.entries(ROLES).map(([role, { title }]) => (
                <option value={role} selected={role === route.value.query.role || undefined}>
                  {title}
                </option>
              ))}
            </select>
          </Field>
          <Field label="Token expires in" hint="Machines that have joined stay.">
            <select name="hours">
              <option value="1">1 hour</option>
              <option value="2">2 hours</option>
              <option value="24">24 hours</option>
              <option value="168">7 days</option>
            </select>
          </Field>
          <Field label="Address of the control plane" hint="HOST:PORT, as the new machine reaches it.">
            <input
              name="address"
              required
              pattern={ADDRESS_PATTERN}
              value={address ?? ((site && publicAddress) || info.address)}
              onInput={(event) => setAddress(event.currentTarget.value)}
            />
          </Field>
          <Field label="Site (optional)" hint="A name for its network, if the masters are in another one.">
            <input name="site" pattern="[a-z0-9]([a-z0-9.\-]*[a-z0-9])?" onInput={(event) => setSite(event.currentTarget.value)} />
          </Field>
        </div>
        <Problem text={task.error ?? info.error} />
        <button class="primary" disabled={task.isBusy || !(info.address ?? info.error)}>
          Create the join command
        </button>
      </form>
    </Card>
  );
}

function Arrivals({ invitation, isValid }: { invitation: Invitation; isValid: boolean }) {
  const { items, error } = useMachines();
  const arrived = items.filter((machine) => hasJoinedSince(machine, invitation.created));
  const rows = arrived.map((machine) => {
    const { reason = "Joining", message } = condition(machine, "Ready") ?? {};
    const { observed, raft } = machine.status ?? {};
    return [
      <a href={objectHref("machines.kontiki.dev", machine.metadata)}>{machine.metadata.name}</a>,
      [observed?.role, raft && ` (${raft.role})`],
      observed?.version,
      <Badge tone={toneOf(reason) === "good" ? "good" : "warn"}>{reason}</Badge>,
      <span class="message">{message}</span>,
    ];
  });
  const ready = arrived.filter(isReady).map((machine) => machine.metadata.name);
  const waiting = isValid ? "Waiting for a machine to join…" : "No machine has joined.";
  return (
    <Card wide title="3. See it arrive">
      <p role="status" class={ready.length ? "health good" : "quiet"}>
        {ready.length
          ? `${ready.join(", ")} ${ready.length > 1 ? "have joined and are" : "has joined and is"} ready.`
          : !arrived.length && waiting}
      </p>
      <Problem text={error} />
      <Table titles={["Name", "Role", "Version", "State", "Details"]} rows={rows} empty="" />
      {arrived.some((machine) => machine.status?.raft?.role === "learner") && (
        <small>A learner has a copy of the state. It votes once it has caught up and the number of masters is odd.</small>
      )}
    </Card>
  );
}

function Tokens({ secrets }: { secrets: KubeObject[] }) {
  const rows = secrets.map((secret) => {
    const { metadata } = secret;
    const [id, groups, expires, description] = ["token-id", "auth-extra-groups", "expiration", "description"].map((key) =>
      fieldOf(secret, key),
    );
    const remove = () => call(`${SECRETS_PATH}/${metadata.name}`, { method: "DELETE" }).catch(ignoring(404));
    return [
      <code>{id}</code>,
      groups.includes(MASTER_GROUP) ? "master" : "worker",
      !expires ? "never" : Date.parse(expires) > now.value ? `in ${age(expires)}` : "expired",
      <span class="message">{description}</span>,
      <div class="buttons">
        <ConfirmButton title={`Delete the token ${id}?`} label={`Delete the token ${id}`} button="Delete" isDanger run={remove}>
          <p>No further machine can join with it. Machines that have joined stay in the cluster.</p>
        </ConfirmButton>
      </div>,
    ];
  });
  return (
    <Card wide title="Join tokens">
      <Table titles={["ID", "Role", "Expires", "Description", "Actions"]} rows={rows} keys={secrets.map(({ metadata }) => metadata.name)} />
    </Card>
  );
}

function Steps() {
  const config = useConfig();
  const [invitation, setInvitation] = useState<Invitation | null>(() => JSON.parse(sessionStorage.getItem(invitationKey()) ?? "null"));
  const { items: secrets, isLoaded } = useList(SECRETS_PATH, { fieldSelector: `type=${SECRET_TYPE}` });
  const secret = secrets.find(({ metadata }) => metadata.name === `bootstrap-token-${invitation?.id}`);
  // The list has a new token a moment after its creation.
  const listedId = useRef(invitation?.id);
  if (secret) listedId.current = invitation!.id;
  if (!config || !isLoaded) return null;
  const isValid = !!invitation && (!!secret || listedId.current !== invitation.id) && Date.parse(invitation.expires) > now.value;
  const command =
    secret && invitation!.words.map((part) => part.join(" ")).join(` --token ${invitation!.id}.${fieldOf(secret, "token-secret")} `);
  return (
    <div class="cards">
      <Form pin={config.status.ca.pin} onInvited={setInvitation} />
      {invitation && (
        <Card wide title={`2. Run this on the new ${invitation.isForMaster ? "master" : "worker"}, as root`}>
          {isValid ? (
            command && <Command label="Join command" text={command} />
          ) : (
            <p>The token was used, has expired or was deleted. Create another command.</p>
          )}
          <p>
            The machine needs the <code>kontiki</code> binary {config.status.version}, and containerd if it runs pods. The node image takes
            the same address, token and hash in its machine config.
          </p>
          {invitation.isForMaster && (
            <p>Keep this token secret: it gives full access to the cluster. It admits one master, and then ends.</p>
          )}
        </Card>
      )}
      {invitation && <Arrivals invitation={invitation} isValid={isValid} />}
      <Tokens secrets={secrets} />
    </div>
  );
}

export default function AddMachine() {
  return (
    <Needs to="add a machine" all={PERMISSIONS}>
      <Steps />
    </Needs>
  );
}
