# Templates as in recipe.rs. Paths and headers are sent with and without a credential. $SCRIPT is the dashboard's largest.
paths: ['$SCRIPT', /dashboard/, /dashboard/licences.txt, /dashboard/issuers, '/dashboard/api/«a:a/»', '/«a:%3C»', /version, /healthz, '/livez?«a:a§=&»',
        '/readyz?verbose«a:&exclude=§»', /metrics, /statusz, /apis, /openapi/v2, /openapi/v3/api/v1, /.well-known/openid-configuration, /openid/v1/jwks,
        /api/v1/namespaces/kube-public/configmaps/cluster-info, '/api/v1/namespaces?fieldSelector=«a:metadata.name!%3D§,»',
        '/apis/rbac.authorization.k8s.io/v1/clusterroles?labelSelector=«a:a§+notin+(«b:§,»a),»!a', '/api/v1/pods?limit=1&continue=«a:W1tb»']
headers: ['authorization: Bearer «a:W1tb».«b:W1tb».AAAA', 'authorization: Bearer abcdef.«a:a»', 'accept: «a:a/b«b:;q=1»,»*/*', 'accept-encoding: «a:a,»gzip',
          '«a:x§: a|»', '«a:impersonate-group: §|»', 'audit-id: «a:a»', 'user-agent: «a:a»', 'x-forwarded-for: «a:10.0.0.1,»', 'sec-websocket-protocol: «a:a,»']
# Each is tried in a schema and in CEL.
patterns: ['(?i)«a:[\x{0}-\x{10FFFF}]»', '«a:[«b:\pL»§]»', '«a:\pL{900}»', '«a:(»a«a:)*»', '«a:a§|»b', '«a:.*1.{20}»b', '(?i)«a:\W»', '[«a:[:»]']
rules: ['«a:self == "§" || »true', 'size(«a:[»1«a:]») > 0', '[«a:§,»0].all(x, [«b:§,»0].all(y, x + y >= 0))', 'size([self]«a:.map(x, [x, x])») > 0',
        'size({«a:§: self,»0: self}) > 0', '[«a:"§",»""].all(x, !x.matches(self + x))', 'size(self.findAll("«a:a.*b|»a")) > 0', '«a:f§() + »1', 'isQuantity("«a:9»e«b:9»")']
# The schema of a spec, and a value for it.
schemas:
  - ['«a:{"type":"object","properties":{"«b:a»":»{"type":"string"}«a:}}»', '«a:{"«b:a»":»1«a:}»']
  - ['{"type":"array","items":{"type":"string","enum":[«a:"§",»"a"]}}', '[«b:"a",»«c:"b",»"a"]']
  - ['{"type":"array","items":{"type":"string","anyOf":[«a:{"pattern":"b§"},»{}]}}', '[«b:"«c:a»",»"a"]']
  - ['{"type":"array","items":{"type":"object","properties":{«a:"a§":{"type":"string","default":"«c:a»"},»"a":{"type":"string"}}}}', '[«b:{},»{}]']
  - ['{"x-kubernetes-preserve-unknown-fields":true}', '«a:{"«c:a»":»{«b:"§":{},»"a":1}«a:}»']
recipes:
  - - {user: anonymous, request: POST /dashboard/sessions, headers: 'kontiki-link: «a:a»', body: '«b:a»'}
  - - {user: anonymous, request: POST /api/v1/namespaces, body: '«a:[»', unread: [16, 2]}
  - - {request: 'POST /api/v1/namespaces?dryRun=All', headers: 'content-type: application/yaml', body: "a: &a [«a:1,»1]\nb: &b [«b:*a,»1]\nc: [«c:*b,»1]"}
  - - {request: 'POST /api/v1/namespaces?dryRun=All', headers: 'content-type: application/yaml', body: "a: &a\n«a:  a§: 1\n»b:\n«b:- <<: *a\n»"}
  - - {request: POST /api/v1/namespaces/apidiff/serviceaccounts/default/token, body: '{"spec":{"audiences":[«a:"§",»"a"]}}'}
  - - {request: POST /api/v1/namespaces/apidiff/configmaps, creates: a, body: '{"metadata":{"name":"a"},"data":{"a":"«a:a»"}}'}
    - {user: tenant, request: GET /api/v1/namespaces/apidiff/configmaps/a, unread: [8, 50]}
    - {user: tenant, request: 'GET /api/v1/namespaces/apidiff/configmaps?watch=1', unread: [8, 50]}
    - {request: 'PATCH /api/v1/namespaces/apidiff/configmaps/a?dryRun=All', headers: 'content-type: application/json-patch+json',
       body: '[«b:{"op":"copy","from":"/data","path":"/data/§"},»{"op":"remove","path":"/data"}]'}
  - - {request: POST /api/v1/namespaces/apidiff/pods, creates: a, body: '{"metadata":{"name":"a"},"spec":{"containers":[«a:{"name":"a§","image":"a"},»{"name":"b","image":"a"}]}}'}
    - {request: 'POST /api/v1/namespaces/apidiff/pods/a/binding?dryRun=All', body: '{"metadata":{"name":"a","annotations":{«b:"§":"",»"a":""}},"target":{"name":"b"}}'}
    - {request: 'POST /api/v1/namespaces/apidiff/pods/a/eviction?dryRun=All', body: '{"apiVersion":"policy/v1","kind":"Eviction","metadata":{"name":"a"}}'}
  - - {user: tenant, request: 'POST /apis/rbac.authorization.k8s.io/v1/namespaces/apidiff/roles?dryRun=All',
       body: '{"metadata":{"name":"a"},"rules":[{"apiGroups":[«a:"§",»""],"resources":[«b:"§",»"a"],"verbs":[«c:"§",»"get"]}]}'}
