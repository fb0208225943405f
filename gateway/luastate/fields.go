package luastate

// The field names of the JSON objects that the daemon pushes to nginx. The encoders and decoders of this package share these
// constants, and the Lua code in lua/headgate reads the same names.
const (
	// Fields of a virtual host.
	fieldName        = "name"
	fieldPassthrough = "passthrough"
	fieldHSTS        = "hsts"
	fieldExact       = "exact"
	fieldPrefix      = "prefix"
	fieldLengths     = "lengths" // the distinct lengths of the prefixes
	fieldElder       = "elder"   // prefixes that a regex may outrank
	fieldUnder       = "under"   // the literal prefix of each regex
	fieldRegex       = "regex"
	fieldRoutes      = "routes"
	fieldRest        = "rest" // the route for requests that match no path

	// Fields of a route.
	fieldBackends    = "backends"
	fieldWeights     = "weights"
	fieldUnavailable = "unavailable"
	fieldGuarded     = "guarded" // wraps a route that has an IP allow-list
	fieldStepped     = "stepped" // wraps a route that has filters
	fieldStored      = "stored"
	fieldLoginHosts  = "loginHosts"
	fieldSteps       = "steps" // the route's filters
	fieldOptional    = "optional"
	fieldClients     = "clients"
	fieldOrigin      = "origin"
	fieldRewrite     = "rewrite"
	fieldRedirect    = "redirect"
	fieldStatus      = "status"
	fieldKeepSlash   = "keepSlash"
	fieldWithPort    = "withPort"
	fieldPolicy      = "policy"
	fieldProfile     = "profile"
	fieldPool        = "pool"
	fieldMaxBody     = "maxBody"
	fieldCookiePath  = "cookiePath"
	fieldPeerHost    = "peerHost"
	fieldNoLog       = "noLog"

	fieldMustBuffer   = "mustBuffer"
	fieldFixedTimeout = "fixedTimeout"

	fieldTraceOn    = "traceOn"
	fieldTraceOff   = "traceOff"
	fieldTraceTrust = "traceTrust"
	fieldTraceName  = "traceName"
	fieldSource     = "source"

	// Fields of an upstream, which is the port of a Service. Its endpoints are called peers.
	fieldOnly          = "only"
	fieldAlgorithm     = "algorithm"
	fieldHash          = "hash"
	fieldSubset        = "subset"
	fieldSameEndpoints = "sameEndpoints"
	fieldCookie        = "cookie"
	fieldClientIP      = "clientIP"
	fieldLimits        = "limits"
	fieldEjection      = "ejection"
	fieldBudget        = "budget"
	fieldSlowStartMs   = "slowStartMs"
	fieldPeers         = "peers"
	fieldDraining      = "draining"
	fieldPods          = "pods"
	fieldDown          = "down"
	fieldReconnectMs   = "reconnectMs"
	fieldReserve       = "reserve"
	fieldOutside       = "outside"
	fieldClusters      = "clusters"

	// Fields of an upstream's clusters.
	fieldShares      = "shares"
	fieldWeight      = "weight"
	fieldStandby     = "standby"
	fieldFirst       = "first"
	fieldTestClients = "testClients"

	// Fields of an upstream's sticky session cookie, which also has fieldName.
	fieldPersistent      = "persistent"
	fieldKey             = "key" // also the private key of a certificate
	fieldPath            = "path"
	fieldDomain          = "domain"
	fieldExpires         = "expires"
	fieldMaxAge          = "maxAge"
	fieldSameSite        = "sameSite"
	fieldConditionalNone = "conditionalNone"
	fieldSecure          = "secure"
	fieldChangeOnFailure = "changeOnFailure"
	fieldMark            = "mark"
	fieldBackendPort     = "port"

	// Fields of an upstream's concurrency limits, ejection settings and retry budget.
	fieldPeer      = "peer"
	fieldQueue     = "queue"
	fieldQueueMs   = "queueMs"
	fieldRequests  = "requests"
	fieldOff       = "off"
	fieldFailures  = "failures"
	fieldBaseMs    = "baseMs"
	fieldMaxMs     = "maxMs"
	fieldStatuses  = "statuses"
	fieldUnlimited = "unlimited"
	fieldPercent   = "percent"
	fieldMin       = "min"

	// Fields of a certificate, and of the SNI entry that references it.
	fieldChain       = "chain"
	fieldCertificate = "certificate"

	// Fields of the global settings and of IP allow-lists.
	fieldRedirectPort       = "redirectPort"
	fieldNoTLSRedirect      = "noTLSRedirect"
	fieldDefaultCertificate = "defaultCertificate"
	fieldIPv4               = "ipv4"
	fieldIPv6               = "ipv6"
)
