# Made by: headgate crd
# The API server checks only the types of known fields. It keeps unknown fields and empty values, so that headgate can refuse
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
                conditions:
                  description: Accepted, ResolvedRefs, and with an identity provider ProviderReady.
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
                  description: "Admits clients by address and country, and answers 403 to all others. The address is that of the connection, or the one that a trusted proxy names. Countries need geoipDatabase on the edge hosts."
                  type: object
                  nullable: true
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    allow:
                      description: "Addresses, networks and countries (ISO 3166-1, such as DE) that are admitted; without it, all are. Write Norway as \"NO\", in quotes."
                      type: array
                      nullable: true
                      items:
                        type: string
                        nullable: true
                    deny:
                      description: "Those that are refused, even if allow lists them. An address that the database does not know is in no country."
                      type: array
                      nullable: true
                      items:
                        type: string
                        nullable: true
                maintenance:
                  description: "Answers 503 as long as the block is there; write {} to set no field. The block pages can give the answer a page of your own."
                  type: object
                  nullable: true
                  x-kubernetes-preserve-unknown-fields: true
                  properties:
                    retryAfter:
                      description: "When clients should try again, from 1s to 7d. It is sent as Retry-After."
                      type: string
                      nullable: true
                    bypass:
                      description: "Addresses, networks and countries that are still served."
                      type: array
                      nullable: true
                      items:
                        type: string
                        nullable: true
                authenticate:
                  description: "The ways in which a client may prove who it is. They are tried in order, and one suffices. Other requests get 401."
                  type: array
                  nullable: true
                  items:
                    type: object
                    nullable: true
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      jwt:
                        description: "Admits requests with a signed JSON Web Token. Its claims are those of the request, and it is passed on to the backend."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          issuer:
                            description: "The claim iss of the tokens, exactly. Without jwksURL and secret, the keys are found by OpenID discovery at this URL. Required."
                            type: string
                            nullable: true
                          audiences:
                            description: "The claim aud of a token must have one of these. Required."
                            type: array
                            nullable: true
                            items:
                              type: string
                              nullable: true
                          jwksURL:
                            description: "The URL of the keys, for an issuer without discovery. It is https, or http to NAME.NAMESPACE.svc."
                            type: string
                            nullable: true
                          secret:
                            description: "A Secret with the keys, under names that end in .pem (public keys), .json (a JWK Set) or .hmac (a shared secret). Nothing is fetched then."
                            type: string
                            nullable: true
                          from:
                            description: "The header with the token, or cookie:NAME. In Authorization the token must follow the word Bearer. Default: Authorization."
                            type: string
                            nullable: true
                          ca:
                            description: "A ConfigMap whose key ca.crt has the authorities of the provider's certificate. Without it, those of the edge host count."
                            type: string
                            nullable: true
                      apiKey:
                        description: "Admits the consumers of a Secret by a key in a header. The claim sub is the consumer."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          secret:
                            description: "The Secret with the consumers. Each of its keys names one, and each line of the value is an API key, or sha256: and the 64 hex digits of its SHA-256. Required."
                            type: string
                            nullable: true
                          from:
                            description: "The header with the API key. The backend does not get it. In Authorization, the key follows the word Bearer. Default: X-Api-Key."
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
                        description: "Admits the users of a Secret by their passwords. The claim sub is the user."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          secret:
                            description: "The Secret with the users: a file of htpasswd in the key auth, or else a key for each user with the hash as its value. Required."
                            type: string
                            nullable: true
                          realm:
                            description: "The realm in WWW-Authenticate. Default: Restricted."
                            type: string
                            nullable: true
                      external:
                        description: "Asks a server about each request, as the annotation auth-url does."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          url:
                            description: "The server gets the headers of each request, without the body. 2xx admits it, 401 and 403 refuse it, and anything else ends in 500. The host NAME.NAMESPACE.svc means the endpoints of that Service. Required."
                            type: string
                            nullable: true
                          signIn:
                            description: "Redirects clients to this URL instead of answering 401. The URL that they asked for is added as the parameter rd."
                            type: string
                            nullable: true
                          claims:
                            description: "For each claim, the header of the server's answer that holds it. The claim groups is split at commas. Default: {\"sub\":\"X-Auth-Request-User\"}."
                            type: object
                            nullable: true
                            additionalProperties:
                              type: string
                              nullable: true
                          timeout:
                            description: "How long to wait for the server, at most 1m. Default: 10s."
                            type: string
                            nullable: true
                      hmac:
                        description: "Admits webhooks whose body is signed with a shared secret."
                        type: object
                        nullable: true
                        x-kubernetes-preserve-unknown-fields: true
                        properties:
                          secret:
                            description: "The Secret with the sender's signing secret in the key secret. While it is being replaced, the key previous may hold the old one. Required."
                            type: string
                            nullable: true
                          style:
                            description: "How the sender signs. Values: github, stripe, standard-webhooks. Required."
                            type: string
                            nullable: true
                          maxAge:
                            description: "How far the time of a signature may be from that of the edge host; 5m if it is not set. The style github signs no time."
                            type: string
                            nullable: true
                allow:
                  description: "Rules of which a request must match one, in all of its fields. Other requests get 403."
                  type: array
                  nullable: true
                  items:
                    type: object
                    nullable: true
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      claims:
                        description: "Each of these claims must have one of its values. A claim may be a list, scope is split at spaces, and a name with dots reaches into objects. email must be verified, and may be written as *@example.com."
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
                forward:
                  description: "Headers for the backend, each with the claim that it holds, such as X-User: email. What a client sends under these names is always removed."
                  type: object
                  nullable: true
                  additionalProperties:
                    type: string
                    nullable: true
                shareWith:
                  description: "The other namespaces whose objects may name the policy. A * stands for any characters."
                  type: array
                  nullable: true
                  items:
                    type: string
                    nullable: true
                except:
                  description: "Requests that the checks of this policy let through. A request must match all fields of one entry."
                  type: array
                  nullable: true
                  items:
                    type: object
                    nullable: true
                    x-kubernetes-preserve-unknown-fields: true
                    properties:
                      host:
                        description: "A host name, or a wildcard such as *.example.com for all names below it."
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
