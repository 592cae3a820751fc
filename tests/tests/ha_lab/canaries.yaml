# A support bundle has neither PLANTED nor "open the door", whose words are all public.
kind: Pod
metadata: {name: hook, annotations: {name: PLANTED1, kontiki.dev/note: PLANTED2}}
spec: {containers: [{name: a, lifecycle: {postStart: {exec: {command: [sh, -c, "echo PLANTED3; echo open the door; exit 1"]}}}}]}
---
kind: Pod
metadata: {name: probe}
spec: {containers: [{name: a, env: [{name: A, value: open the door}], readinessProbe: {periodSeconds: 2, exec: {command: [sh, -c, "echo PLANTED4 $A; exit 1"]}}}]}
---
kind: Pod
metadata: {name: ended}
spec: {restartPolicy: Never, containers: [{name: a, command: [sh, -c, "echo PLANTED5 open the door > /dev/termination-log; exit 7"]}]}
---
kind: Event
metadata: {name: foreign}
involvedObject: {kind: Pod, namespace: default, name: hook}
reason: SyncFailed
message: "cannot fetch https://PLANTED6@git.example/PLANTED7?a=PLANTED8 with PLANTED9"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: dead}
webhooks:
- name: dead.example.com
  clientConfig: {url: "https://127.0.0.1:1/PLANTED10"}
  rules: [{operations: [CREATE], apiGroups: [""], apiVersions: [v1], resources: [secrets]}]
  failurePolicy: Ignore
  sideEffects: None
  admissionReviewVersions: [v1]
