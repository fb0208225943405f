package luastate

// The names of the fields in bodies. What writes bodies and what describes them (Describe) use these; lua/headgate reads them.
const (
	// Of a host.
	fieldName    = "name"
	fieldPassed  = "passthrough"
	fieldHSTS    = "hsts"
	fieldExact   = "exact"
	fieldPrefix  = "prefix"
	fieldLengths = "lengths"
	fieldElder   = "elder"
	fieldUnder   = "under"
	fieldRegex   = "regex"
	fieldRoutes  = "routes"
	fieldRest    = "rest"

	// Of a route.
	fieldBackends    = "backends"
	fieldWeights     = "weights"
	fieldUnavailable = "unavailable"
	fieldGuarded     = "guarded"
	fieldStepped     = "stepped"
	fieldStored      = "stored"
	fieldLoginHosts  = "loginHosts"
	fieldSteps       = "steps"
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

	// Of an upstream.
	fieldOnly        = "only"
	fieldAlgorithm   = "algorithm"
	fieldHash        = "hash"
	fieldSubset      = "subset"
	fieldSame        = "sameEndpoints"
	fieldCookie      = "cookie"
	fieldClientIP    = "clientIP"
	fieldLimits      = "limits"
	fieldEjection    = "ejection"
	fieldBudget      = "budget"
	fieldSlowStartMs = "slowStartMs"
	fieldPeers       = "peers"
	fieldDraining    = "draining"
	fieldPods        = "pods"
	fieldDown        = "down"
	fieldReconnectMs = "reconnectMs"
	fieldReserve     = "reserve"
	fieldOutside     = "outside"
	fieldClusters    = "clusters"

	// Of its clusters.
	fieldShares      = "shares"
	fieldWeight      = "weight"
	fieldStandby     = "standby"
	fieldFirst       = "first"
	fieldTestClients = "testClients"

	// Of its cookie, beside its name.
	fieldPersistent      = "persistent"
	fieldKey             = "key" // also of a certificate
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

	// Of its limits, ejection and retry budget.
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

	// Of certificates, and of what leads to them.
	fieldChain       = "chain"
	fieldCertificate = "certificate"

	// Of settings, and of lists of clients.
	fieldRedirectPort       = "redirectPort"
	fieldNoTLSRedirect      = "noTLSRedirect"
	fieldDefaultCertificate = "defaultCertificate"
	fieldIPv4               = "ipv4"
	fieldIPv6               = "ipv6"
)
