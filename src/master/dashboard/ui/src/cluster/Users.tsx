// The users and groups that have access, and the revocation of a user's.

import { call, ignoring, sleep, type KubeObject } from "../api";
import { ConfirmButton } from "../forms";
import { age, Badge, Card, now, Table } from "../parts";
import { apiPath, byId, objectHref } from "../resources";
import { session } from "../session";
import { bindingId, REVOCATIONS, type Subject, type User } from "./subjects";

export const bindingName = (user: string, role: string) => `kontiki:${user}:${role}`.replace(/[/%]/g, "-");
export const accessText = (role: string, namespace?: string) => `${role} in ${namespace || "the whole cluster"}`;
export const describe = ({ roleRef, metadata }: KubeObject) => accessText(roleRef.name, metadata.namespace);

const link = (binding: KubeObject) => <a href={objectHref(bindingId(binding.metadata.namespace), binding.metadata)}>{describe(binding)}</a>;
const listed = (items: unknown[]) => <span class="message">{items.map((item, index) => [index > 0 && ", ", item])}</span>;

/** Bindings that someone else has written may have other subjects, or come back from Git. */
function Revoke({ user: { name, bindings } }: { user: User }) {
  const own = bindings.filter(
    (binding) => binding.metadata.name === bindingName(name, binding.roleRef.name) && binding.subjects.length === 1,
  );
  const others = bindings.filter((binding) => !own.includes(binding));
  // All requests leave at once and outlive the page, so that a reload cannot leave half of them undone.
  const run = async () => {
    const spec = { user: name, reason: `revoked by ${session.value!.user} in the dashboard` };
    const revocation = { apiVersion: "kontiki.dev/v1", kind: "Revocation", metadata: { generateName: "revocation-" }, spec };
    const unbind = ({ metadata: { namespace, name, uid } }: KubeObject) =>
      call(apiPath(byId(bindingId(namespace))!, namespace, name), {
        method: "DELETE",
        body: { preconditions: { uid } },
        keepalive: true,
      }).catch(ignoring(404));
    await Promise.all([call(apiPath(byId(REVOCATIONS)!), { method: "POST", body: revocation, keepalive: true }), ...own.map(unbind)]);
    // A revocation covers the whole second of its creation, and the next step may be a new certificate.
    await sleep(1000);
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

const validOf = ({ certificates }: User) => certificates.filter(({ notAfter }) => Date.parse(notAfter) > now.value);

function CertificateState({ user }: { user: User }) {
  const [valid] = validOf(user);
  if (valid) return <>expires in {age(valid.notAfter)}</>;
  if (user.certificates.length) return <>expired</>;
  if (!user.revokedAt) return <span class="quiet">not seen yet</span>;
  return (
    <>
      <Badge tone="bad">revoked {age(user.revokedAt)} ago</Badge> <span class="quiet">no newer one seen</span>
    </>
  );
}

export function Users({ users, groups }: { users: User[]; groups: Subject[] }) {
  const rows = users.map((user) => {
    const memberships = new Set(validOf(user).flatMap((certificate) => certificate.groups ?? []));
    memberships.delete("system:authenticated");
    const through = (name: string) =>
      groups.find((group) => group.name === name)?.bindings.map((binding) => [link(binding), ` (group ${name})`]) ?? [`group ${name}`];
    return [
      <span class="message">{user.name}</span>,
      listed([...user.bindings.map(link), ...[...memberships].flatMap<unknown>(through)]),
      <CertificateState user={user} />,
      user.lastSeen?.slice(0, 10),
      <div class="buttons">{user.name === session.value!.user ? <span class="quiet">you</span> : <Revoke user={user} />}</div>,
    ];
  });
  return (
    <>
      <Card wide title="Users">
        <Table titles={["User", "Roles", "Certificate", "Last used", "Actions"]} rows={rows} keys={users.map(({ name }) => name)} />
      </Card>
      <Card wide title="Groups">
        <Table
          titles={["Group", "Roles"]}
          rows={groups.map(({ name, bindings }) => [<span class="message">{name}</span>, listed(bindings.map(link))])}
        />
      </Card>
    </>
  );
}
