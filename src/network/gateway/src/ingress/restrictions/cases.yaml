# Each entry has the annotations of one object. An entry under `refused` has one restriction.
refused:
# ingress-nginx
- nginx.ingress.kubernetes.io/auth-signin: https://login.example/start
- nginx.ingress.kubernetes.io/enable-global-auth: "true"
- nginx.ingress.kubernetes.io/auth-tls-secret: shop/ca
  nginx.ingress.kubernetes.io/auth-tls-verify-client: optional
- nginx.ingress.kubernetes.io/auth-tls-verify-client: "on"
- nginx.ingress.kubernetes.io/auth-tls-match-cn: CN=admin
- nginx.ingress.kubernetes.io/denylist-source-range: 0.0.0.0/0
- nginx.ingress.kubernetes.io/whitelist-source-ranges: 10.0.0.0/8
- nginx.ingress.kubernetes.io/Whitelist-Source-Range: 10.0.0.0/8
- nginx.ingress.kubernetes.io/enable-modsecurity: "true"
  nginx.ingress.kubernetes.io/enable-owasp-core-rules: "true"
- nginx.ingress.kubernetes.io/modsecurity-snippet: "SecRuleEngine Off\nSecRuleEngine On"
- nginx.ingress.kubernetes.io/stream-snippet: "server { listen 8000; }"
- nginx.ingress.kubernetes.io/configuration-snippet: "allow 10.0.0.0/8;\ndeny all;"
- nginx.ingress.kubernetes.io/configuration-snippet: "add_header A b;deny all;"
- nginx.ingress.kubernetes.io/configuration-snippet: "add_header A b#c; deny all;"
- nginx.ingress.kubernetes.io/configuration-snippet: "add_header A b; deny all"
- nginx.ingress.kubernetes.io/configuration-snippet: "if ($http_x_key != 'a') { return 403; }"
- nginx.ingress.kubernetes.io/configuration-snippet: "if ($cookie_s = '') { return 302 /login; }"
- nginx.ingress.kubernetes.io/configuration-snippet: "if ($request_method = OPTIONS) { } return 200;"
- nginx.ingress.kubernetes.io/configuration-snippet: "limit_except GET { }"
- nginx.ingress.kubernetes.io/configuration-snippet: "rewrite ^/metrics / redirect;"
- nginx.ingress.kubernetes.io/configuration-snippet: "access_by_lua_block { ngx.exit(403) }"
- nginx.ingress.kubernetes.io/configuration-snippet: "include /etc/nginx/rules.conf;"
- nginx.ingress.kubernetes.io/configuration-snippet: "internal;"
- nginx.ingress.kubernetes.io/server-snippet: "location /admin { }"
- nginx.ingress.kubernetes.io/server-snippet: "ssl_verify_client on;"
# The legacy prefix
- ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8
- ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8
  nginx.ingress.kubernetes.io/whitelist-source-range: 0.0.0.0/0
- ingress.kubernetes.io/auth-type: basic
- ingress.kubernetes.io/auth-url: http://login
- ingress.kubernetes.io/configuration-snippet: "deny all;"
# F5
- nginx.org/basic-auth-secret: users
  nginx.org/basic-auth-realm: Shop
- nginx.org/location-snippets: "deny all;"
- nginx.org/server-snippets: "auth_request /auth;"
- nginx.org/policies: allow-office
- nginx.org/listen-ports: "8080"
- nginx.ingress.kubernetes.io/configuration-snippet: 'proxy_set_header X-Forwarded-User "";'
- nginx.ingress.kubernetes.io/configuration-snippet: 'more_clear_input_headers "Remote-Groups";'
- haproxy.org/backend-config-snippet: http-request del-header X-Auth-Request-Email
- nginx.org/path-regex: exact
- nginx.com/jwt-key: key
  nginx.com/jwt-token: $cookie_auth
- appprotect.f5.com/app-protect-enable: "True"
  appprotect.f5.com/app-protect-policy: shop/strict
# Traefik
- traefik.ingress.kubernetes.io/router.middlewares: shop-login@kubernetescrd
- traefik.ingress.kubernetes.io/router.tls.options: shop-clients@kubernetescrd
- traefik.ingress.kubernetes.io/router.entrypoints: vpn
- traefik.ingress.kubernetes.io/router.entryPoints: internal,traefik
- traefik.ingress.kubernetes.io/router.pathmatcher: Path
- traefik.ingress.kubernetes.io/frontend-entry-points: office
- traefik.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8
- traefik.frontend.auth.basic: "joe:$apr1$x"
- traefik.frontend.whiteList.sourceRange: 10.0.0.0/8
- hub.traefik.io/access-control-policy: login
# HAProxy
- haproxy.org/allow-list: 10.0.0.0/8
- haproxy.org/deny-list: 192.0.2.0/24
- haproxy.com/blacklist: 192.0.2.0/24
- haproxy.org/auth-type: basic-auth
- haproxy.org/backend-config-snippet: "option forwardfor\nhttp-request deny if { path_beg /admin }"
- haproxy-ingress.github.io/allowlist-source-range: "0.0.0.0/0, !192.0.2.0/24"
- haproxy-ingress.github.io/oauth: oauth2_proxy
  haproxy-ingress.github.io/oauth-uri-prefix: /oauth2
- haproxy-ingress.github.io/waf: modsecurity
- haproxy-ingress.github.io/http-header-match: "X-Key: a"
- haproxy-ingress.github.io/config-backend: "tcp-request content reject"
- haproxy.router.openshift.io/ip_whitelist: 10.0.0.0/8
# Kong, Contour, APISIX
- konghq.com/plugins: key-auth
- konghq.com/methods: GET
- konghq.com/headers.x-key: a
- konghq.com/override: strict
- plugins.konghq.com: login
- projectcontour.io/tls-minimum-protocol-version: "1.3"
- k8s.apisix.apache.org/auth-type: keyAuth
- k8s.apisix.apache.org/auth-uri: http://login
- k8s.apisix.apache.org/blocklist-source-range: 192.0.2.0/24
- k8s.apisix.apache.org/http-allow-methods: GET
- k8s.apisix.apache.org/plugin-config-name: login
- k8s.apisix.apache.org/enable-csrf: "true"
# Clouds
- alb.ingress.kubernetes.io/auth-type: oidc
  alb.ingress.kubernetes.io/auth-idp-oidc: '{"issuer": "https://login.example"}'
- alb.ingress.kubernetes.io/inbound-cidrs: 10.0.0.0/8
- alb.ingress.kubernetes.io/scheme: internal
- alb.ingress.kubernetes.io/security-groups: sg-1
- alb.ingress.kubernetes.io/wafv2-acl-arn: arn:aws:wafv2:x
- alb.ingress.kubernetes.io/jwt-validation: '{"issuer": "https://login.example"}'
- alb.ingress.kubernetes.io/mutual-authentication: '[{"port": 80, "mode": "off"}, {"port": 443, "mode": "verify"}]'
- alb.ingress.kubernetes.io/conditions.web: '[{"field": "source-ip"}]'
- alb.ingress.kubernetes.io/actions.closed: '{"type": "fixed-response"}'
- alb.ingress.kubernetes.io/listen-ports: '[{"HTTP": 8080}]'
- appgw.ingress.kubernetes.io/use-private-ip: "true"
- appgw.ingress.kubernetes.io/waf-policy-for-path: /subscriptions/x
- appgw.ingress.kubernetes.io/appgw-ssl-profile: clients
# Skipper, Pomerium, Higress
- zalando.org/skipper-filter: 'setRequestHeader("a", ") -> b") -> basicAuth("/users")'
- zalando.org/skipper-predicate: Source("10.0.0.0/8")
- zalando.org/skipper-routes: 'Path("/admin") -> status(403) -> <shunt>'
- ingress.pomerium.io/policy: "- allow: {and: [{domain: {is: example.com}}]}"
- ingress.pomerium.io/allowed_users: '["joe@example.com"]'
- ingress.pomerium.io/allow_any_authenticated_user: "true"
- ingress.pomerium.io/allow_public_unauthenticated_access: "false"
- ingress.pomerium.io/tls_downstream_client_ca_secret: ca
- higress.io/whitelist-source-range: 10.0.0.0/8
- higress.io/exact-match-header-x-key: a
- higress.io/match-method: GET
# Names that no table has
- ingress.cilium.io/allowed-cidrs: 10.0.0.0/8
- nginx.ingress.kubernetes.io/geo-block: RU
- k8s.ngrok.com/traffic-policy: login
- edge.example.com/requireAuth: "true"
- edge.example.com/ip-allowlist: 10.0.0.0/8
- edge.example.com/disable-auth: "false"
- oauth2-proxy.example.com/enabled: "true"

served:
- kubernetes.io/ingress.class: nginx
  kubernetes.io/tls-acme: "true"
  kubernetes.io/ingress.allow-http: "true"
  kubernetes.io/ingress.global-static-ip-name: shop
  cert-manager.io/cluster-issuer: letsencrypt
  cert-manager.io/private-key-rotation-policy: Always
  external-dns.alpha.kubernetes.io/access: private
  external-dns.alpha.kubernetes.io/ingress-hostname-source: annotation-only
  kubectl.kubernetes.io/last-applied-configuration: '{"auth-url": "deny all"}'
  argocd.argoproj.io/tracking-id: "auth:networking.k8s.io/Ingress:auth/web"
  meta.helm.sh/release-name: oauth2-proxy
  checksum/auth-secret: 12ab
  gethomepage.dev/widget.auth: token
  field.cattle.io/publicEndpoints: "[]"
  example.com/author: joe
  example.com/retention-policy: weekly
  sso.example.com/owner: platform
# What the gateway enforces, also if it is repeated
- nginx.ingress.kubernetes.io/auth-type: basic
  nginx.ingress.kubernetes.io/auth-secret: users
  nginx.ingress.kubernetes.io/auth-secret-type: auth-map
  nginx.ingress.kubernetes.io/auth-realm: Shop
  nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8
  nginx.ingress.kubernetes.io/satisfy: any
  ingress.kubernetes.io/auth-type: basic
  ingress.kubernetes.io/auth-secret: users
  ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8
# Switched off
- nginx.ingress.kubernetes.io/auth-url: https://login.example/auth
  nginx.ingress.kubernetes.io/auth-signin: https://login.example/start
  nginx.ingress.kubernetes.io/auth-response-headers: X-User
  nginx.ingress.kubernetes.io/auth-snippet: "proxy_set_header X-Forwarded-Host $http_host;"
  nginx.ingress.kubernetes.io/enable-global-auth: "true"
- nginx.ingress.kubernetes.io/auth-url: ""
  nginx.ingress.kubernetes.io/auth-signin: https://login.example/start
  nginx.ingress.kubernetes.io/auth-tls-secret: shop/ca
  nginx.ingress.kubernetes.io/auth-tls-verify-client: "off"
  nginx.ingress.kubernetes.io/enable-global-auth: "false"
  nginx.ingress.kubernetes.io/enable-modsecurity: "false"
  nginx.ingress.kubernetes.io/modsecurity-snippet: SecRuleEngine DetectionOnly
  traefik.ingress.kubernetes.io/router.middlewares: " "
  haproxy.org/allow-list: "0.0.0.0/0, ::/0"
  alb.ingress.kubernetes.io/auth-type: none
  alb.ingress.kubernetes.io/auth-scope: openid
  alb.ingress.kubernetes.io/inbound-cidrs: 0.0.0.0/0
  alb.ingress.kubernetes.io/wafv2-acl-arn: none
  alb.ingress.kubernetes.io/mutual-authentication: '[{"port": 443, "mode": "off"}]'
  appgw.ingress.kubernetes.io/use-private-ip: "false"
  appprotect.f5.com/app-protect-enable: "False"
  appprotect.f5.com/app-protect-policy: shop/strict
  ingress.pomerium.io/allow_public_unauthenticated_access: "true"
  edge.example.com/skip-auth: "true"
- nginx.ingress.kubernetes.io/configuration-snippet: |
    # deny all;
    more_set_headers "X-Frame-Options: deny";
    add_header Content-Security-Policy "default-src 'self'; deny all; {a}" always;
    proxy_set_header X-Path ${request_uri};
    rewrite ^(/app)$ $1/ redirect;
    if ($request_method = 'OPTIONS') {
      add_header Access-Control-Allow-Origin *;
      return 204;
    }
  nginx.ingress.kubernetes.io/server-snippet: "gzip on;\r\nclient_max_body_size 1g;\r\n"
  nginx.org/location-snippets: "proxy_set_header Upgrade $http_upgrade;"
  haproxy.org/backend-config-snippet: "# a\nhttp-response set-header X-A b\n\ntimeout server 1m"
  zalando.org/skipper-filter: 'compress() -> setResponseHeader("X-A", "b) -> c(")'
- nginx.ingress.kubernetes.io/proxy-read-timeout: "600"
  nginx.ingress.kubernetes.io/enable-access-log: "true"
  nginx.ingress.kubernetes.io/cors-allow-methods: GET
  nginx.ingress.kubernetes.io/limit-rps: "10"
  nginx.ingress.kubernetes.io/limit-whitelist: 10.0.0.0/8
  nginx.ingress.kubernetes.io/ssl-passthrough: "true"
  nginx.ingress.kubernetes.io/proxy-ssl-secret: shop/client
  nginx.org/client-max-body-size: 8m
  nginx.org/server-tokens: "true"
  nginx.org/listen-ports: 80,8080
  traefik.ingress.kubernetes.io/router.entrypoints: websecure
  traefik.ingress.kubernetes.io/frontend-entry-points: "http, https"
  traefik.ingress.kubernetes.io/router.tls: "true"
  traefik.ingress.kubernetes.io/router.tls.certresolver: letsencrypt
  traefik.ingress.kubernetes.io/router.pathmatcher: PathPrefix
  traefik.ingress.kubernetes.io/router.observability.accesslogs: "true"
  traefik.frontend.rule.type: PathPrefixStrip
  ingress.kubernetes.io/ssl-redirect: "true"
  ingress.kubernetes.io/frame-deny: "true"
  ingress.kubernetes.io/browser-xss-filter: "true"
  ingress.kubernetes.io/content-security-policy: "default-src 'self'"
  ingress.kubernetes.io/backends: '{"k8s-be": "HEALTHY"}'
  haproxy.org/timeout-server: 1m
  haproxy.org/rate-limit-whitelist: 10.0.0.0/8
  konghq.com/strip-path: "true"
  konghq.com/protocols: https
  projectcontour.io/tls-minimum-protocol-version: "1.2"
  k8s.apisix.apache.org/enable-websocket: "true"
  alb.ingress.kubernetes.io/scheme: internet-facing
  alb.ingress.kubernetes.io/listen-ports: '[{"HTTP": 80}, {"HTTPS":443}]'
  alb.ingress.kubernetes.io/ssl-policy: ELBSecurityPolicy-2016-08
  alb.ingress.kubernetes.io/actions.ssl-redirect: '{"Type": "redirect"}'
  alb.ingress.kubernetes.io/group.name: shop
  networking.gke.io/managed-certificates: shop
  networking.gke.io/v1beta1.FrontendConfig: redirect
  appgw.ingress.kubernetes.io/request-timeout: "30"
  ingress.pomerium.io/allow_websockets: "true"
  ingress.cilium.io/service-external-traffic-policy: Local
  higress.io/route-limit-rps: "10"

refused_services:
- traefik.ingress.kubernetes.io/service.middlewares: shop-login@kubernetescrd
- konghq.com/plugins: key-auth
- cloud.google.com/backend-config: '{"default": "iap"}'
- beta.cloud.google.com/backend-config: '{"default": "armor"}'
- haproxy.org/route-acl: src 10.0.0.0/8
- haproxy.org/backend-config-snippet: http-request deny
- haproxy-ingress.github.io/allowlist-source-range: 10.0.0.0/8

served_services:
- traefik.ingress.kubernetes.io/service.sticky.cookie: "true"
  traefik.ingress.kubernetes.io/service.serverstransport: shop-insecure@kubernetescrd
  traefik.ingress.kubernetes.io/router.middlewares: shop-login@kubernetescrd
  nginx.ingress.kubernetes.io/whitelist-source-range: 10.0.0.0/8
  service.beta.kubernetes.io/load-balancer-source-ranges: 10.0.0.0/8
  cloud.google.com/neg: '{"ingress": true}'
  konghq.com/client-cert: client
  auth.istio.io/8089: NONE
