# These routes have each way to write sessionPersistence, in the formats of Gateway API 1.6 and 1.7.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: spellings, labels: {team: "<shop> & co"}}
spec:
  parentRefs: [{name: edge}]
  rules:
  - matches: [{path: {value: /old}}]
    backendRefs: [{name: plain, port: 80}]
    sessionPersistence: {sessionName: old, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}
  - matches: [{path: {value: /new}}]
    backendRefs: [{name: plain, port: 80}]
    sessionPersistence: {type: Cookie, absoluteTimeout: 1h, cookie: {name: new, path: /, lifetimeType: Permanent}}
  - matches: [{path: {value: /old-header}}]
    backendRefs: [{name: plain, port: 80}]
    sessionPersistence: {type: Header, sessionName: X-Old}
  - matches: [{path: {value: /new-header}}]
    backendRefs: [{name: plain, port: 80}]
    sessionPersistence: {type: Header, header: {name: X-New}}
  - matches: [{path: {value: /empty-config}}]
    backendRefs: [{name: plain, port: 80}]
    sessionPersistence: {sessionName: empty, cookieConfig: {}}
  - matches: [{path: {value: /empty-name}}]
    backendRefs: [{name: plain, port: 80}]
    sessionPersistence: {sessionName: ""}
  - matches: [{path: {value: /empty-cookie}}]
    backendRefs: [{name: plain, port: 80}]
    sessionPersistence: {cookie: {}}
  - matches: [{path: {value: /empty-header}}]
    backendRefs: [{name: plain, port: 80}]
    sessionPersistence: {type: Header, header: {}}
  - matches: [{path: {value: /checked}}]
    backendRefs: [{name: plain, port: 80}]
    filters:
    - type: ExternalAuth
      externalAuth: {protocol: HTTP, backendRef: {name: plain, port: 80}, http: {allowedResponseHeaders: [X-User]}, forwardBody: {maxSize: 65535}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: calls}
spec:
  parentRefs: [{name: edge}]
  hostnames: [calls.example.com]
  rules:
  - backendRefs: [{name: plain, port: 80}]
    sessionPersistence: {type: Header, sessionName: X-Call}
---
# The timeout is invalid, so the version in last-good.json is served.
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: basket}
spec:
  parentRefs: [{name: edge}]
  rules:
  - matches: [{path: {value: /basket}}]
    backendRefs: [{name: plain, port: 80}]
    timeouts: {request: soon}
    sessionPersistence: {cookie: {name: basket}}
---
# The listener's filter is not supported, so this Gateway has never been valid.
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: filtered}
spec:
  gatewayClassName: headgate
  listeners:
  - {name: web, port: 82, protocol: HTTP, filters: {requests: [{type: ExtensionRef, extensionRef: {group: example.org, kind: Login, name: staff}}]}}
