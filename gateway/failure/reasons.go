package failure

import "slices"

// Reasons lists every reason for which a request can fail, with the texts that users see. In Statuses, "cut" means that the response had
// already begun and ended early, and "any" means that the status is configurable.
func Reasons() []Description {
	return slices.Concat(routingReasons(), clientReasons(), accessReasons(), limitReasons(), backendReasons(), hostReasons())
}

func routingReasons() []Description {
	return []Description{
		{
			Reason: "unknown-host", Class: Routine, Statuses: "404",
			Explanation: "no Ingress or route serves the hostname",
			Advice:      "Check the hostname, and the ingressClassName of the Ingress or the parentRefs of the route.",
		},
		{
			Reason: "no-route", Class: Routine, Statuses: "404",
			Explanation: "the host has no rule that matches the request",
			Advice:      "Check path and pathType of the Ingress, or matches of the route.",
		},
		{
			Reason: "no-listener", Class: Routine, Statuses: "444",
			Explanation: "no working Gateway listener accepts the client on this address and port",
			Advice:      "Check the listeners in the status of the Gateway.",
		},
		{
			Reason: "misdirected", Class: Routine, Statuses: "421",
			Explanation: "the Host header does not fit the server name of the TLS handshake",
			Advice:      "Make the client, or the CDN in front, send the hostname as SNI.",
		},
		{
			Reason: RouteClosed, Class: Fault, Statuses: "500, 503",
			Explanation: "the route fails closed, because an object that it needs is missing or invalid",
			Advice:      "Fix the error that the other Events of the route, or `headgate routes HOSTNAME`, report.",
		},
		{
			Reason: "not-loaded", Class: Fault, Statuses: "503",
			Explanation: "the proxy has not loaded all settings of the route",
			Advice:      "This should end within seconds. Otherwise, read `journalctl -u headgate` on the edge host.",
		},
		{
			Reason: "regex-failed", Class: Fault, Statuses: "500, 503",
			Explanation: "a regular expression took too long or could not be run",
			Advice:      "Simplify the regular expressions of the host's paths, rewrites and snippets.",
		},
		{
			Reason: "loop-detected", Class: Fault, Statuses: "500, 508",
			Explanation: "the Service or a rewrite leads back to the same route",
			Advice:      "Check externalName of the Service, and the rewrite rules.",
		},
		{
			Reason: "fixed-response", Class: Routine, Statuses: "any",
			Explanation: "a policy or a snippet is configured to send this status",
			Advice:      "Check respond in the EdgePolicy, or return in the snippet.",
		},
		{
			Reason: "maintenance", Class: Refusal, Statuses: "503",
			Explanation: "the route is in maintenance",
			Advice:      "Remove maintenance from the EdgePolicy to open the route.",
		},
	}
}

func clientReasons() []Description {
	return []Description{
		{
			Reason: "bad-request", Class: Routine, Statuses: "400, 405, 501, 505",
			Explanation: "the request is malformed or not supported",
			Advice:      "Check the client. For example, it may send plain HTTP to the HTTPS port.",
		},
		{
			Reason: "ambiguous-url", Class: Routine, Statuses: "400",
			Explanation: "a pod could read the URL as one with other access rules",
			Advice:      "Have the client send the URL in its plain form, or give both paths the same access control.",
		},
		{
			Reason: "request-header-too-large", Class: Routine, Statuses: "400, 414",
			Explanation: "the URL or a request header, often Cookie, is too large",
			Advice:      "Raise http.largeHeaderBufferSize in headgate.yaml, or send less.",
		},
		{
			Reason: BodyTooLarge, Class: Refusal, Statuses: "413, cut",
			Explanation: "the request body exceeds the size limit",
			Advice:      "Raise the annotation proxy-body-size, or maxBodySize or httpRouteMaxBodySize in headgate.yaml.",
		},
		{
			Reason: "client-timeout", Class: Routine, Statuses: "408, cut",
			Explanation: "the client stopped sending its request or reading the response",
			Advice:      "Check the client's network. For slow uploads, raise clientBodyTimeout in headgate.yaml.",
		},
		{
			Reason: "client-closed", Class: Routine, Statuses: "499, cut",
			Explanation: "the client closed the connection before the response was complete",
			Advice:      "This is normal when a user leaves a page.",
		},
	}
}

func accessReasons() []Description {
	return []Description{
		{
			Reason: "blocked", Class: Routine, Statuses: "403",
			Explanation: "the client IP, User-Agent or Referer is blocked for all hosts",
			Advice:      "Check block in headgate.yaml, and the block- keys of the ConfigMap.",
		},
		{
			Reason: "ip-denied", Class: Refusal, Statuses: "403",
			Explanation: "the route does not allow the client IP",
			Advice:      "Check the annotations whitelist-source-range and denylist-source-range, or clients in the EdgePolicy.",
		},
		{
			Reason: "unauthenticated", Class: Routine, Statuses: "400, 401",
			Explanation: "the client sent no valid credentials",
			Advice:      "Check the credentials against the auth- annotations, or authenticate in the EdgePolicy.",
		},
		{
			Reason: "forbidden", Class: Refusal, Statuses: "403",
			Explanation: "an access rule or the authentication server denied the request",
			Advice:      "Check allow and except in the EdgePolicy, or the log of the authentication server.",
		},
		{
			Reason: "auth-unavailable", Class: Fault, Statuses: "500, 502, 503",
			Explanation: "the authentication server or identity provider cannot be reached, or has failed",
			Advice:      "Check the server that auth-url, the ExternalAuth filter or the EdgePolicy names.",
		},
		{
			Reason: "client-certificate", Class: Refusal, Statuses: "400, 403",
			Explanation: "the client certificate is missing or not accepted",
			Advice:      "Check the annotations auth-tls-secret and auth-tls-match-cn.",
		},
		{
			Reason: "firewall-denied", Class: Refusal, Statuses: "400, 403, 413",
			Explanation: "ModSecurity, or a rule in an included nginx file, denied the request",
			Advice: "Look up the rule in the proxy's journal, and check the annotation enable-owasp-core-rules. " +
				"ModSecurity also rejects a body that it cannot parse, or that exceeds 12.5 MiB (128 KiB without file uploads).",
		},
		{
			Reason: "plugin-denied", Class: Refusal, Statuses: "any",
			Explanation: "a plugin refused the request",
			Advice:      "Check plugins in the EdgePolicy.",
		},
	}
}

func limitReasons() []Description {
	return []Description{
		{
			Reason: "rate-limited", Class: Refusal, Statuses: "429, 503",
			Explanation: "the client exceeded a rate limit or quota",
			Advice:      "Raise the annotation limit-rps or limit-rpm, or limits in the EdgePolicy.",
		},
		{
			Reason: "connection-limited", Class: Refusal, Statuses: "429, 503",
			Explanation: "the client has too many requests open at once",
			Advice:      "Raise the annotation limit-connections, or concurrent in the limits of the EdgePolicy.",
		},
		{
			Reason: "backend-busy", Class: Refusal, Statuses: "503", AboutBackend: true,
			Explanation: "the Service has reached its limit of concurrent requests",
			Advice:      seeClients + "Add pods, or raise the annotation headgate.io/max-requests, max-requests-per-peer or queue.",
		},
		{
			Reason: "breaker-open", Class: Fault, Statuses: "503", AboutBackend: true,
			Explanation: "the circuit breaker is open, because too many earlier requests failed",
			Advice:      "Read the pods' logs, and check breaker in the EdgePolicy.",
		},
		{
			Reason: "ntlm-handshake-failed", Class: Refusal, Statuses: "401",
			Explanation: "the proxy could not keep one connection to the pod for both steps of an NTLM login",
			Advice:      "Use Kerberos, or TLS passthrough. NTLM suits only small requests and fast responses.",
		},
		{
			Reason: "tunnel-idle", Class: Refusal, Statuses: "cut",
			Explanation: "a WebSocket was silent for longer than the read timeout",
			Advice:      "Send pings, or raise the annotation proxy-read-timeout.",
		},
	}
}

func backendReasons() []Description {
	return []Description{
		{
			Reason: NoEndpoints, Class: Fault, Statuses: "503", AboutBackend: true,
			Explanation: "the Service has no ready pod that the gateway can use",
			Advice:      "Check the workload's replicas, the pods' readiness probes, and the selector and targetPort of the Service.",
		},
		{
			Reason: ConnectionRefused, Class: Fault, Statuses: "502", AboutBackend: true,
			Explanation: "the pods refuse connections",
			Advice:      "Check targetPort, and that the application does not listen only on localhost.",
		},
		{
			Reason: "endpoint-unreachable", Class: Fault, Statuses: "502, 504", AboutBackend: true,
			Explanation: "connection attempts do not reach the pods",
			Advice:      "Check NetworkPolicies and firewalls, and run `headgate reach` on the edge host.",
		},
		{
			Reason: "endpoint-tls-failed", Class: Fault, Statuses: "502", AboutBackend: true,
			Explanation: "the TLS handshake with the pods fails, or their certificate is refused",
			Advice: "Check that the port speaks TLS, and the CA and the name in the annotations proxy-ssl-* or the BackendTLSPolicy. " +
				"If the pods' chain has more than one intermediate CA, raise proxy-ssl-verify-depth.",
		},
		{
			Reason: "endpoint-closed", Class: Fault, Statuses: "502", AboutBackend: true,
			Explanation: "the pods close the connection without a response",
			Advice:      "Check whether the application crashes. If it expects TLS or gRPC, set backend-protocol or appProtocol.",
		},
		{
			Reason: "upload-refused", Class: Fault, Statuses: "502", AboutBackend: true,
			Explanation: "the pods close the connection before they have read the whole upload, so any response is lost",
			Advice: "Look in the pods' logs for the status, such as 401 or 413, or for a crash. " +
				"Let the application read the whole body before it responds.",
		},
		{
			Reason: "endpoint-timeout", Class: Fault, Statuses: "504", AboutBackend: true,
			Explanation: "the pods do not respond in time",
			Advice:      seeClients + "Read the pods' logs, or raise the annotation proxy-read-timeout or timeouts of the HTTPRoute.",
		},
		{
			Reason: ClientGaveUp, Class: Refusal, Statuses: "499", AboutBackend: true,
			Explanation: "the client left after waiting in a queue, or more than a second for the pods to respond",
			Advice:      "Unless these are long polls, check for slow pods and load (`headgate top --clients`), or raise the client's timeout.",
		},
		{
			Reason: "invalid-response", Class: Fault, Statuses: "502", AboutBackend: true,
			Explanation: "the pods do not respond in the expected protocol",
			Advice:      "Check targetPort, and the annotation backend-protocol or appProtocol of the Service. Turn off 103 Early Hints.",
		},
		{
			Reason: "response-header-too-large", Class: Fault, Statuses: "502", AboutBackend: true,
			Explanation: "the response headers do not fit into the proxy's buffer",
			Advice:      "Raise the annotation proxy-buffer-size.",
		},
		{
			Reason: "response-timeout", Class: Fault, Statuses: "cut", AboutBackend: true,
			Explanation: "a timeout ended the response after it had begun",
			Advice:      "Raise the annotation proxy-read-timeout or timeouts of the HTTPRoute.",
		},
		{
			Reason: "response-aborted", Class: Fault, Statuses: "cut", AboutBackend: true,
			Explanation: "the connection to the pod broke in the middle of the response",
			Advice:      "Check whether the pods crash, or stop without finishing their requests.",
		},
		{
			Reason: Application400, Class: Refusal, Statuses: "400", AboutBackend: true,
			Explanation: "the application itself responded with 400",
			Advice:      "If all requests get that, the port may expect TLS: check backend-protocol. Or the application rejects the hostname.",
		},
		{
			Reason: Application4xx, Class: Routine, Statuses: "401 to 499", AboutBackend: true,
			Explanation: "the application itself responded with a client error",
			Advice:      "Read the pods' logs. For a 404, check whether the path needs a rewrite.",
		},
		{
			Reason: "application-5xx", Class: Fault, Statuses: "500 to 599", AboutBackend: true,
			Explanation: "the application itself responded with a server error",
			Advice:      "Read the pods' logs.",
		},
	}
}

func hostReasons() []Description {
	return []Description{
		{
			Reason: "overloaded", Class: Fault, Statuses: "503",
			Explanation: "the proxy is short of connections or of memory for HTTP/3 uploads, and this Service uses too much",
			Advice:      seeClients + "Find out why the Service is slow, or raise proxy.workerConnections.",
		},
		{
			Reason: "no-body-space", Class: Fault, Statuses: "507",
			Explanation: "the edge host has no room for further request bodies",
			Advice:      "Raise proxy.bodySpace, or turn off the annotation proxy-request-buffering.",
		},
		{
			Reason: "no-source-port", Class: Fault, Statuses: "502",
			Explanation: "the edge host has no free source port for the pod",
			Advice:      "Add pods, or widen net.ipv4.ip_local_port_range on the edge host.",
		},
		{
			Reason: "plugin-failed", Class: Fault, Statuses: "500, cut",
			Explanation: "a plugin raised an error or exceeded its budget",
			Advice:      "Read the error with `journalctl -u headgate-proxy` on the edge host.",
		},
		{
			Reason: "internal-error", Class: Fault, Statuses: "500",
			Explanation: "the proxy itself has failed",
			Advice:      "Read the error with `journalctl -u headgate-proxy` on the edge host.",
		},
	}
}

// seeClients begins the advice for a full or slow Service, because more capacity does not help against a crawler.
const seeClients = "`headgate top --clients` shows who causes the load. "
