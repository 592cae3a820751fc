import js from "@eslint/js";
import globals from "globals";
import typescript from "typescript-eslint";

// These files are older than the check.
const exempt = `build.mjs src/Actions.tsx src/Chart.tsx src/Code.tsx src/Create.tsx src/Login.tsx src/Overview.tsx src/ResourceList.tsx
src/Search.tsx src/Shell.tsx src/api.ts src/cells.tsx src/cluster/Access.tsx src/cluster/AddMachine.tsx
src/cluster/Backups.tsx src/cluster/Rollout.tsx src/cluster/Settings.tsx src/cluster/Upgrade.tsx
src/cluster/certificate.ts src/cluster/common.tsx src/cluster/pages.tsx src/forms.tsx src/live.ts src/main.tsx
src/manifests.ts src/mergePatch.ts src/object/Data.tsx src/object/Debug.tsx src/object/History.tsx src/object/Logs.tsx
src/object/Node.tsx src/object/ObjectPage.tsx src/object/Picture.tsx src/object/Pod.tsx src/object/Terminal.tsx
src/object/YamlEditor.tsx src/objects.ts src/oidc.ts src/parts.tsx src/resources.ts src/router.ts src/session.ts
src/usage.tsx test/cluster.mjs test/dashboard.mjs test/figures.mjs test/lab.mjs test/long.mjs test/upgrade.mjs
test/workloads.mjs`;

export default [
  { ignores: exempt.split(/\s+/) },
  js.configs.recommended,
  ...typescript.configs.recommended,
  { rules: { "@typescript-eslint/no-unused-vars": ["error", { ignoreRestSiblings: true }] } },
  // Tests run in Node.js, and pass functions to the browser.
  { files: ["test/**"], languageOptions: { globals: { ...globals.node, ...globals.browser } } },
];
