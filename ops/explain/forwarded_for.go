package explain

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"headgate/gateway/model"
)

func (e *explainer) hintAtIgnoredClientIP(listener model.Listener) {
	settings := cmp.Or(e.Settings.HTTP, model.DefaultHTTP())
	if e.Settings.UseForwardedHeaders || settings.RealIP || listener.ProxyProtocol {
		return
	}
	// A query without a client IP may stand for a request from any of the proxies.
	mayBeTheSender := func(network netip.Prefix) bool { return e.input.clientOmitted || network.Contains(e.input.client) }
	namesClient := func(line string) bool {
		name, _, _ := strings.Cut(line, ":")
		return strings.EqualFold(name, settings.ClientIPHeader)
	}
	if slices.ContainsFunc(e.Settings.TrustedProxies, mayBeTheSender) && slices.ContainsFunc(e.input.header, namesClient) {
		e.addHint("%s is ignored even from trustedProxies; to take the client IP from it, set useForwardedHeaders: true in headgate.yaml",
			settings.ClientIPHeader)
	}
}
