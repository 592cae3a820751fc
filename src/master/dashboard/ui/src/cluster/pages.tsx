// The pages that administer the cluster itself. Their code is loaded when they are opened.

import type { FunctionComponent } from "preact";
import { lazy } from "../parts";
import { may } from "../resources";
import { href } from "../router";

const CONFIGS = "clusterconfigs.kontiki.dev";

/** `verb` on the ClusterConfig decides whether a page is offered. The page itself names each permission that it lacks. */
export const TASKS: Record<string, { title: string; summary: string; verb: string; Page: FunctionComponent }> = {
  "add-machine": {
    title: "Add a machine",
    summary: "join a node, worker or master",
    verb: "administer",
    Page: lazy(() => import("./AddMachine")),
  },
  upgrade: { title: "Upgrade", summary: "version, rollback", verb: "list", Page: lazy(() => import("./Upgrade")) },
  backups: { title: "Backups", summary: "snapshot, recovery file", verb: "list", Page: lazy(() => import("./Backups")) },
  settings: { title: "Settings", summary: "configuration of the cluster", verb: "list", Page: lazy(() => import("./Settings")) },
  access: { title: "Access", summary: "users, kubeconfig, revoke", verb: "administer", Page: lazy(() => import("./Access")) },
};

export const offeredTasks = () => Object.entries(TASKS).filter(([, { verb }]) => may(verb, CONFIGS));

export function TaskLink({ to, text, query }: { to: string; text: string; query?: Record<string, string> }) {
  return offeredTasks().some(([id]) => id === to) ? <a href={href({ path: [to], query })}>{text}</a> : null;
}
