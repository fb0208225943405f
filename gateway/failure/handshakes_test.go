package failure

// handshakeReasons lists the reasons for which the proxy rejects a TLS handshake. Only the generated files need them.
func handshakeReasons() []Description {
	return []Description{
		{
			Reason: "unknown-server-name", Class: Routine,
			Explanation: "no Ingress has the server name, and unknown names are rejected",
			Advice:      "Check the client's SNI, or turn off tls.rejectUnknownNames.",
		},
		{
			Reason: "no-tls-listener", Class: Routine,
			Explanation: "no Gateway listener on this address and port has the server name",
			Advice:      "Check the client's SNI, and hostname of the listeners.",
		},
		{
			Reason: "no-certificate", Class: Fault,
			Explanation: "the Gateway listener has no usable certificate, or is invalid",
			Advice:      "Check certificateRefs and the status of the listener.",
		},
		{
			Reason: "client-ca-unavailable", Class: Fault,
			Explanation: "the CAs for client certificates changed during the handshake, or cannot be loaded",
			Advice:      "Check caCertificateRefs of the Gateway if the count keeps rising.",
		},
	}
}
