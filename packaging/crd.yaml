# Made by: headgate crd
# The API server checks only types, durations and networks. It keeps unknown fields and empty values, so that headgate can refuse
# them: a misspelled check that was dropped would leave its routes open. The status says what is wrong with a policy.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: edgepolicies.headgate.io}
spec:
  group: headgate.io
  scope: Namespaced
  names: {kind: EdgePolicy, plural: edgepolicies, singular: edgepolicy}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
        - {name: Resolved, type: string, jsonPath: '.status.conditions[?(@.type=="ResolvedRefs")].status'}
        - {name: Provider, type: string, jsonPath: '.status.conditions[?(@.type=="ProviderReady")].status'}
        - {name: Users, type: integer, jsonPath: .status.users}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: Checks and features for the Ingresses, Gateways and routes that name the policy.
          type: object
          x-kubernetes-preserve-unknown-fields: true
          properties:
            status:
              type: object
              x-kubernetes-preserve-unknown-fields: true
              properties:
                users: {type: integer, description: How many objects the policy applies to.}
                observedGeneration: {type: integer, format: int64, description: The generation that the status describes.}
                conditions:
                  description: Accepted, ResolvedRefs, with an identity provider ProviderReady, and Ready if all of these are true.
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
            spec:
              type: object
              x-kubernetes-preserve-unknown-fields: true
              properties:
                clients:
                  description: "Allows clients by IP address and country, and returns 403 to all others. The client IP is the source address of the connection, or the address that a trusted proxy reports. To match countries, set geoipDatabase on the edge hosts."
                  type: object
                  nullable: true
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    allow:
                      description: "The IP addresses, networks and countries (ISO 3166-1 codes, such as DE) to allow. If this field is not set, all are allowed. Write Norway as \"NO\", in quotes."
                      type: array
                      nullable: true
                      items:
                        type: string
                        nullable: true
                        pattern: '^(((25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])[.]){3}(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])(/(3[0-2]|[12]?[0-9]))?|[0-9A-Fa-f]*:[0-9A-Fa-f:.]+(/(12[0-8]|1[01][0-9]|[0-9]?[0-9]))?|[A-Z]{2})$'
                    deny:
                      description: "The IP addresses, networks and countries to reject, even if allow lists them. An address that is not in the GeoIP database matches no country."
                      type: array
                      nullable: true
                      items:
                        type: string
                        nullable: true
                        pattern: '^(((25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])[.]){3}(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])(/(3[0-2]|[12]?[0-9]))?|[0-9A-Fa-f]*:[0-9A-Fa-f:.]+(/(12[0-8]|1[01][0-9]|[0-9]?[0-9]))?|[A-Z]{2})$'
                maintenance:
                  description: "Returns 503 as long as this block is present. Write maintenance: {} if you need none of its fields. To show your own maintenance page, use the pages block."
                  type: object
                  nullable: true
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    retryAfter:
                      description: "When clients should try again, from 1s to 7d. It is sent as Retry-After."
                      type: string
                      nullable: true
                      pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                    bypass:
                      description: "Addresses, networks and countries that are still served."
                      type: array
                      nullable: true
                      items:
                        type: string
                        nullable: true
                        pattern: '^(((25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])[.]){3}(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])(/(3[0-2]|[12]?[0-9]))?|[0-9A-Fa-f]*:[0-9A-Fa-f:.]+(/(12[0-8]|1[01][0-9]|[0-9]?[0-9]))?|[A-Z]{2})$'
                authenticate:
                  description: "The accepted authentication methods. They are tried in order, and a request needs to pass only one. Requests that pass none get 401."
                  type: array
                  nullable: true
                  items:
                    type: object
                    nullable: true
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      jwt:
                        description: "Authenticates requests by a signed JSON Web Token (JWT). The token's claims become the claims of the request, and the token is passed on to the pod."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          issuer:
                            description: "The exact value that a token's iss claim must have. If neither jwksURL nor secret is set, headgate finds the signing keys through OpenID discovery at this URL. Required."
                            type: string
                            nullable: true
                          audiences:
                            description: "A token's aud claim must contain one of these values. This field is required unless optionalClaims includes aud."
                            type: array
                            nullable: true
                            items:
                              type: string
                              nullable: true
                          optionalClaims:
                            description: "The claims that a token may omit. A token without exp never expires. If you list aud and do not set audiences, the issuer's tokens for any service are accepted. Values: aud, exp, sub."
                            type: array
                            nullable: true
                            items:
                              type: string
                              nullable: true
                          jwksURL:
                            description: "The URL of the signing keys (JWKS), for an issuer without OpenID discovery. It must use HTTPS, but HTTP is allowed for a host of the form NAME.NAMESPACE.svc."
                            type: string
                            nullable: true
                          secret:
                            description: "A Secret that holds the keys for verifying tokens. The name of each entry ends in .pem (public keys), .json (a JWK Set) or .hmac (a shared secret). If this field is set, headgate fetches no keys."
                            type: string
                            nullable: true
                          from:
                            description: "The header with the token, or cookie:NAME. In Authorization the token must follow the word Bearer. Default: Authorization."
                            type: string
                            nullable: true
                          ca:
                            description: "A ConfigMap whose key ca.crt holds the CA certificates for verifying the provider. By default, the edge host's CA certificates are used."
                            type: string
                            nullable: true
                          trustEmail:
                            description: "Treats the claim email as verified, whatever email_verified says. Set it only if users cannot choose their own address at the issuer."
                            type: boolean
                            nullable: true
                      apiKey:
                        description: "Authenticates requests by an API key in a header, checked against a Secret. The sub claim is set to the name of the key's consumer."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          secret:
                            description: "The Secret that holds the API keys. Each key of the Secret is the name of a consumer. Each line of its value is either an API key, or sha256: followed by the 64 hex digits of an API key's SHA-256 hash. Required."
                            type: string
                            nullable: true
                          from:
                            description: "The header with the API key. The pod does not get it. In Authorization, the key follows the word Bearer. Default: X-Api-Key."
                            type: string
                            nullable: true
                          claims:
                            description: "Further claims that all consumers of the Secret have, such as plan: free."
                            type: object
                            nullable: true
                            additionalProperties:
                              type: string
                              nullable: true
                      basic:
                        description: "Authenticates users with HTTP basic authentication, checked against a Secret. The sub claim is set to the username."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          secret:
                            description: "The Secret that holds the users. It contains either an htpasswd file, in the key auth or in a single key with another name, or one key per username with the password hash as its value. Required."
                            type: string
                            nullable: true
                          realm:
                            description: "The realm in WWW-Authenticate. Default: Restricted."
                            type: string
                            nullable: true
                          forwardPassword:
                            description: "Passes the Authorization header on after authentication, for a pod that asks for the same password. By default, the header is removed."
                            type: boolean
                            nullable: true
                      external:
                        description: "Asks a server about each request, as the annotation auth-url does."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          url:
                            description: "The URL of the authentication server. It gets the headers of each request, without the body. A 2xx response allows the request, 401 or 403 rejects it, and any other result gives the client 500. A host of the form NAME.NAMESPACE.svc resolves to the endpoints of that Service. Required."
                            type: string
                            nullable: true
                          style:
                            description: "Use forward-auth for an authentication server that is written for Traefik or Caddy. The server then also gets X-Forwarded-Method, X-Forwarded-Proto and X-Forwarded-Uri, and its redirects and rejections are passed to the client with their headers and body. Values: auth-request, forward-auth. Default: auth-request."
                            type: string
                            nullable: true
                          signIn:
                            description: "Redirects clients to this URL instead of answering 401. The URL that they asked for is added as the parameter rd."
                            type: string
                            nullable: true
                          claims:
                            description: "Maps each claim to the header of the authentication server's response that holds its value. The groups claim is split at commas. Default: {\"sub\":\"X-Auth-Request-User\"}."
                            type: object
                            nullable: true
                            additionalProperties:
                              type: string
                              nullable: true
                          timeout:
                            description: "How long to wait for the server, at most 1m. Default: 10s."
                            type: string
                            nullable: true
                            pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                          ca:
                            description: "A ConfigMap whose key ca.crt holds the CA certificates for verifying an HTTPS authentication server. By default, the edge host's CA certificates are used."
                            type: string
                            nullable: true
                      hmac:
                        description: "Admits webhooks whose body is signed with a shared secret."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          secret:
                            description: "The Secret that holds the sender's signing secret, under the key named secret. During a rotation, the key named previous may hold the old signing secret. Required."
                            type: string
                            nullable: true
                          style:
                            description: "The signature format that the webhook's sender uses. Values: github, stripe, standard-webhooks. Required."
                            type: string
                            nullable: true
                          maxAge:
                            description: "The maximum difference between a signature's timestamp and the edge host's clock. The default is 5m. Signatures in the github style have no timestamp."
                            type: string
                            nullable: true
                            pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                      oidc:
                        description: "Sends browsers to an OpenID Connect provider to log in. The claims come from the ID token and the userinfo endpoint."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          issuer:
                            description: "The URL of the OpenID provider, as in the claim iss. Register https://HOST/.headgate/callback there as a redirect URI. Required."
                            type: string
                            nullable: true
                          secret:
                            description: "A Secret with the keys clientID and clientSecret. If clientSecret is missing or shorter than 32 characters, the Secret also needs the key cookieKey with a random value. Required."
                            type: string
                            nullable: true
                          internalURL:
                            description: "Where the edge hosts reach a provider whose public name they cannot resolve or connect to, such as http://keycloak.auth.svc:8080. Browsers still use the issuer."
                            type: string
                            nullable: true
                          cookieDomain:
                            description: "Makes one session valid for this domain and all its subdomains, such as example.com. Browsers send it to every server in the domain, including those that are not behind headgate. By default, each hostname has its own session."
                            type: string
                            nullable: true
                          forwardTokens:
                            description: "The request headers in which the pod receives the tokens of the user. By default, it receives none."
                            type: object
                            nullable: true
                            x-kubernetes-preserve-unknown-fields: true
                            properties:
                              accessToken:
                                description: "The header for the access token, such as Authorization or X-Access-Token. In Authorization, the token follows the word Bearer."
                                type: string
                                nullable: true
                              idToken:
                                description: "The header for the ID token, such as Authorization or X-Id-Token. In Authorization, the token follows the word Bearer."
                                type: string
                                nullable: true
                          scopes:
                            description: "The scopes to ask for, beside openid. The default is email and profile, and groups for providers that need it. The field offlineAccess adds offline_access."
                            type: array
                            nullable: true
                            items:
                              type: string
                              nullable: true
                          lifetime:
                            description: "How long a login lasts at most, from 1m to 90d. It ends sooner if the provider refuses to refresh it. Default: 12h."
                            type: string
                            nullable: true
                            pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                          afterLogout:
                            description: "The URL that browsers get to after /.headgate/logout. Register it at the provider as a post-logout redirect URI."
                            type: string
                            nullable: true
                          ca:
                            description: "A ConfigMap whose key ca.crt holds the CA certificates for verifying the provider. By default, the edge host's CA certificates are used."
                            type: string
                            nullable: true
                          provider:
                            description: "The identity provider whose default settings headgate uses. If this field is not set, headgate detects the provider from its discovery document. Values: generic, auth0, authelia, authentik, cognito, dex, entra, google, keycloak, okta, okta-custom, pocket-id, zitadel."
                            type: string
                            nullable: true
                          offlineAccess:
                            description: "Whether to request a refresh token, usually with the scope offline_access. The default depends on the provider."
                            type: boolean
                            nullable: true
                          parameters:
                            description: "Additional query parameters of the authorization request, such as audience or prompt. An empty value removes a default of the provider."
                            type: object
                            nullable: true
                            additionalProperties:
                              type: string
                              nullable: true
                          recheckAfter:
                            description: "Without a refresh token, the first page load after this time checks the session by a redirect to the provider. The default is 5m for most providers."
                            type: string
                            nullable: true
                            pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                          recheckDeadline:
                            description: "Without a refresh token, requests other than page loads get 401 if the session has not been checked for this long. By default they pass until lifetime ends."
                            type: string
                            nullable: true
                            pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                          logoutURL:
                            description: "The URL that /.headgate/logout redirects to, in place of the provider's logout endpoint. It is used exactly as written."
                            type: string
                            nullable: true
                          trustEmail:
                            description: "Treats the claim email as verified, whatever email_verified says. Set it only if users cannot choose their own address at the provider."
                            type: boolean
                            nullable: true
                allow:
                  description: "A list of authorization rules. A request is allowed if it matches all fields of at least one rule. Other requests get 403."
                  type: array
                  nullable: true
                  items:
                    type: object
                    nullable: true
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      claims:
                        description: "Maps claim names to allowed values. Every listed claim must have one of its allowed values. A claim may hold a list, and the scope claim is split at spaces. A dotted name, such as realm_access.roles, selects a nested claim. The email claim must be verified, and can be matched by domain, as in *@example.com."
                        type: object
                        nullable: true
                        additionalProperties:
                          type: array
                          nullable: true
                          items:
                            type: string
                            nullable: true
                      methods:
                        description: "The request must have one of these methods. GET includes HEAD."
                        type: array
                        nullable: true
                        items:
                          type: string
                          nullable: true
                      clients:
                        description: "The client must be among these addresses, networks and countries."
                        type: array
                        nullable: true
                        items:
                          type: string
                          nullable: true
                          pattern: '^(((25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])[.]){3}(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])(/(3[0-2]|[12]?[0-9]))?|[0-9A-Fa-f]*:[0-9A-Fa-f:.]+(/(12[0-8]|1[01][0-9]|[0-9]?[0-9]))?|[A-Z]{2})$'
                limits:
                  description: "Limits on the number of requests. A request over any of them gets 429."
                  type: array
                  nullable: true
                  items:
                    type: object
                    nullable: true
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      requests:
                        description: "How many requests a client may send in the period. A limit has either requests and per, or concurrent."
                        type: integer
                        nullable: true
                      per:
                        description: "The period of the limit. Limits per second or minute refill at a steady rate. Limits per hour, day or month are quotas, which follow the UTC calendar and survive restarts. Values: second, minute, hour, day, month."
                        type: string
                        nullable: true
                      concurrent:
                        description: "How many requests a client may have in progress on each edge host, including those that wait in a queue, streams and WebSockets."
                        type: integer
                        nullable: true
                      by:
                        description: "What requests are counted by: address (the client IP), consumer (the same as the sub claim), or the name of a claim. A request without that claim is counted by its consumer, and a request without a consumer by its client IP. Default: address."
                        type: string
                        nullable: true
                      claims:
                        description: "Applies the limit only to requests that have, for each of these claims, one of the values."
                        type: object
                        nullable: true
                        additionalProperties:
                          type: array
                          nullable: true
                          items:
                            type: string
                            nullable: true
                      ipv6Prefix:
                        description: "IPv6 addresses that share a prefix of this length count as one client. Default: 64."
                        type: integer
                        nullable: true
                      scope:
                        description: "Whether each edge host counts for itself, or all hosts of the group count together. A limit with concurrent is always per host. Values: host, group. Default: host."
                        type: string
                        nullable: true
                forward:
                  description: "Passes claims to the pod as request headers. For example, X-User: email sends the email claim in the header X-User. Client headers with these names are always removed."
                  type: object
                  nullable: true
                  additionalProperties:
                    type: string
                    nullable: true
                plugins:
                  description: "Runs Lua plugins on requests and responses, in the order of the list."
                  type: array
                  nullable: true
                  items:
                    type: object
                    nullable: true
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      name:
                        description: "The name of a plugin that the administrator has installed. While the plugin is missing, the routes fail closed. Required."
                        type: string
                        nullable: true
                      config:
                        description: "The plugin's settings. They must fit its schema."
                        type: object
                        nullable: true
                        additionalProperties:
                          nullable: true
                          x-kubernetes-preserve-unknown-fields: true
                      optional:
                        description: "If the plugin fails, the request goes on without it, instead of getting 500."
                        type: boolean
                        nullable: true
                      ca:
                        description: "A ConfigMap whose key ca.crt holds the CA certificates for verifying the HTTPS URLs in config. By default, the edge host's CA certificates are used."
                        type: string
                        nullable: true
                respond:
                  description: "Returns a fixed response to every request that passes access control, without contacting a pod. A rule that uses this block needs no backendRefs."
                  type: object
                  nullable: true
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    status:
                      description: "The status code, from 200 to 599. For a redirect, use the RequestRedirect filter instead. Default: 200."
                      type: integer
                      nullable: true
                    body:
                      description: "The response body: at most 4 KiB of text, which is sent unchanged."
                      type: string
                      nullable: true
                    contentType:
                      description: "The media type of the body. Default: text/plain."
                      type: string
                      nullable: true
                cache:
                  description: "Caches responses to GET and HEAD requests on the disk of each edge host. All checks run before every cache hit, and each authenticated user has separate cache entries."
                  type: object
                  nullable: true
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    ttl:
                      description: "How long a response stays fresh if it has no max-age, s-maxage or Expires, for example 5m. This applies to the statuses 200, 203, 204, 301, 308, 404 and 410. If ttl is not set, such responses are not cached."
                      type: string
                      nullable: true
                      pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                    stale:
                      description: "How long an expired response is still served while a new one is fetched in the background. The pod's stale-while-revalidate and must-revalidate take precedence."
                      type: string
                      nullable: true
                      pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                    staleIfError:
                      description: "How long an expired response is still served while the Service fails or has no endpoints. The default is the value of stale. The pod's stale-if-error and must-revalidate take precedence."
                      type: string
                      nullable: true
                      pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                    keyHeaders:
                      description: "Request headers to add to the cache key, in addition to those that the pod lists in Vary. If you list Cookie or a credential header, requests with that header no longer bypass the cache."
                      type: array
                      nullable: true
                      items:
                        type: string
                        nullable: true
                    ignoreCookies:
                      description: "Cookies that do not affect the response. A name may end in the wildcard *. A request with any other cookie bypasses the cache."
                      type: array
                      nullable: true
                      items:
                        type: string
                        nullable: true
                    version:
                      description: "Increase this number to purge the cached responses on all edge hosts."
                      type: integer
                      nullable: true
                    disabled:
                      description: "Turns off caching that a less specific policy, such as the Gateway's, has turned on."
                      type: boolean
                      nullable: true
                breaker:
                  description: "A circuit breaker for each Service port of the routes. Each edge host decides for itself."
                  type: object
                  nullable: true
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    failures:
                      description: "The share of failed requests that opens the breaker. A request fails with a status of 500 or more, a broken connection or a time-out. Default: 50%."
                      type: string
                      nullable: true
                    window:
                      description: "The time window over which the share of failed requests is measured. Default: 10s."
                      type: string
                      nullable: true
                      pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                    minRequests:
                      description: "The minimum number of requests in the window before the breaker can open. Default: 10."
                      type: integer
                      nullable: true
                    pause:
                      description: "How long an open breaker returns 503. After that, one trial request is let through. If it succeeds, the breaker closes. Otherwise another pause begins. Default: 30s."
                      type: string
                      nullable: true
                      pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                compress:
                  description: "If true, text, JSON, XML, scripts and fonts are compressed with gzip for clients that accept it. If false, compression is off, even if the host's configuration or a less specific policy turns it on."
                  type: boolean
                  nullable: true
                proxy:
                  description: "Controls how requests are proxied to the pod. An Ingress annotation for the same setting overrides this block, and so do the timeouts of a route's rule."
                  type: object
                  nullable: true
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    maxBodySize:
                      description: "The largest body of a request, such as 100MiB. A larger one gets 413. \"0\" sets no limit."
                      type: string
                      nullable: true
                    idleTimeout:
                      description: "How long a pod may go without reading or sending data, for example 1h. After that, the request gets 504 or its connection is closed."
                      type: string
                      nullable: true
                      pattern: '^(0?|[0-9]+d|(([0-9]+[.]?[0-9]*|[.][0-9]+)(ns|us|µs|μs|ms|s|m|h))+)$'
                    bufferRequests:
                      description: "If true, headgate reads the whole request body before it contacts the pod, which is the default for an Ingress. If false, it streams the body, which is the default for a Gateway API route."
                      type: boolean
                      nullable: true
                    headerBuffer:
                      description: "The size of the buffer for response headers, for example 64KiB. If the headers are larger, the client gets 502."
                      type: string
                      nullable: true
                pages:
                  description: "Custom pages that replace error responses from pods and from headgate, including those for rejected requests and maintenance. The status code does not change."
                  type: object
                  nullable: true
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    configMap:
                      description: "A ConfigMap of at most 64 KiB with keys such as 404.html, 5xx.html and 5xx.json. In a page, ${status} and ${request_id} are replaced. Required."
                      type: string
                      nullable: true
                shareWith:
                  description: "The other namespaces whose objects may reference this policy. A * matches any characters."
                  type: array
                  nullable: true
                  items:
                    type: string
                    nullable: true
                except:
                  description: "Exempts requests from the checks of this policy. A request is exempt if it matches all fields of at least one entry."
                  type: array
                  nullable: true
                  items:
                    type: object
                    nullable: true
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      host:
                        description: "A hostname, or a wildcard such as *.example.com for all names below it."
                        type: string
                        nullable: true
                      path:
                        description: "A path and all below it. /health covers /health/live, but not /healthy."
                        type: string
                        nullable: true
                      methods:
                        description: "Methods such as GET."
                        type: array
                        nullable: true
                        items:
                          type: string
                          nullable: true
                      clients:
                        description: "Client IPs and networks, such as 10.0.0.0/8. Use it to let an office or a VPN in without a login."
                        type: array
                        nullable: true
                        items:
                          type: string
                          nullable: true
                          pattern: '^(((25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])[.]){3}(25[0-5]|2[0-4][0-9]|1?[0-9]?[0-9])(/(3[0-2]|[12]?[0-9]))?|[0-9A-Fa-f]*:[0-9A-Fa-f:.]+(/(12[0-8]|1[01][0-9]|[0-9]?[0-9]))?)$'
                delegate:
                  description: "Restricts which namespaces may serve which paths of a hostname. If a route matches a path that is not delegated to its namespace, that match is not served. Hostnames without an entry are not restricted."
                  type: array
                  nullable: true
                  items:
                    type: object
                    nullable: true
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      host:
                        description: "A hostname, a wildcard such as *.example.com for all names below it, or * for all names. The most specific entry counts. Required."
                        type: string
                        nullable: true
                      paths:
                        description: "Maps each path prefix to the namespaces that may serve it, such as /blog: [blog, team-*]. The longest matching prefix applies. The policy's own namespace may serve all paths, and is the only one that may serve paths that match no prefix. Required."
                        type: object
                        nullable: true
                        additionalProperties:
                          type: array
                          nullable: true
                          items:
                            type: string
                            nullable: true
