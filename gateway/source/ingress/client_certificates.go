package ingress

import (
	"cmp"
	"fmt"

	"headgate/gateway/claim"
	"headgate/gateway/model"
)

// readHandshake reads what the Ingress asks of the TLS handshake of its hosts.
func (in *parser) readHandshake() {
	in.Listener.Passthrough = in.values.Passthrough
	in.Listener.Ciphers = in.values.Ciphers
	has := func(name string) bool {
		_, set := in.src.Annotations[in.Object.(object).prefix+name]
		return set
	}
	if !has(authTLSSecret) {
		return
	}
	asked := in.values.ClientCertificates
	asked.Verify, asked.Depth = cmp.Or(asked.Verify, model.VerifyAlways), max(asked.Depth, 1)
	off := asked.Verify == model.VerifyNothing
	if has(authTLSMatchCN) && (asked.Subject == "" || off) {
		// Nobody knows whom it admits. It still closes the other paths of the host.
		asked = claim.ClientCertificates{Verify: model.VerifyAlways}
	} else if off {
		return
	}
	in.Listener.ClientCertificates = &asked
	in.Guards += fmt.Sprint(asked.Verify, asked.Depth) // a last good version may be more permissive
	const fixedBytes = 256
	in.filters.Bytes += fixedBytes + 2*len(asked.Subject) + len(asked.ErrorPage)
}
