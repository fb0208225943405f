package ingresshost

import (
	"cmp"
	"fmt"
	"strconv"

	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/versions"
	"headgate/gateway/model"
	"headgate/gateway/problem"
)

// handshake holds the TLS settings in which a host differs from the default: its client CA and its ciphers. All paths of a host share
// the handshake, so only the namespace of the host's oldest Ingress may change it. For example, if shop/web is the oldest Ingress of
// shop.example, then blog/news cannot set other ciphers there. An Entry is one Ingress, and its Served field is the version in use.
type handshake struct {
	requesters []*core.Entry        // the Ingresses that request client certificates, oldest first
	verified   map[*core.Entry]bool // the requesters whose CA is the one in use
	authority  string               // identifies the CA Secret; see clientcertificate.Filter
	request    *serverRequest       // nil for the default handshake
}

// serverRequest is a host's request for an nginx server block with special TLS settings. A quota may deny it.
type serverRequest struct {
	server    *model.TLSServer
	authority string
	requester *versions.Version
}

// chooseHandshake chooses the host's client CA and ciphers, and requests a server block for them.
func (h *ingressBuild) chooseHandshake() {
	clientCA, caIngress := h.chooseAuthority()
	ciphers, cipherIngress := h.chooseCiphers()
	if caIngress == nil && cipherIngress == nil {
		return
	}
	server := h.newServer(clientCA, caIngress, ciphers)
	// If nginx has rejected these settings, try again without the ciphers.
	if why, rejected := h.Rejected[server.ID]; rejected && cipherIngress != nil {
		h.ignoreCiphers(cipherIngress, problem.ConfigRejected,
			"nginx does not accept the TLS settings: "+why+"; check the list with 'openssl ciphers'")
		cipherIngress = nil
		if caIngress == nil {
			return
		}
		server = h.newServer(clientCA, caIngress, model.Ciphers{})
	}
	// If they are rejected even without ciphers, the CA is at fault.
	if why, rejected := h.Rejected[server.ID]; rejected {
		h.rejectClientCA(problem.ConfigRejected, "nginx does not accept the Secret: "+why+"; check ca.crt and ca.crl")
		return
	}
	requester := cmp.Or(caIngress, cipherIngress)
	h.handshake.request = &serverRequest{server: server, authority: h.handshake.authority, requester: requester}
	// The quota on server blocks is applied after all hosts are built. A host that it denies is built again, and gets here.
	if h.stage.servers.denied[h.ServedName().In(h.key.Class)] {
		message := fmt.Sprintf("namespace %s asks for too many different client authorities and cipher lists (at most %d on "+
			"%d hosts, and %d for "+
			"all namespaces; each wildcard host counts as one); use the settings of an older host",
			requester.Meta.Namespace, MaxServers, maxServerHosts, MaxTotalServers)
		h.rejectClientCA(problem.TooManySettings, message)
		if cipherIngress != nil {
			h.ignoreCiphers(cipherIngress, problem.TooManySettings, message)
		}
	}
}

// newServer describes a server block. Its ID is a hash of the settings, so that hosts with equal settings share the block.
func (h *ingressBuild) newServer(clientCA *certs.Authority, caIngress *versions.Version, ciphers model.Ciphers) *model.TLSServer {
	s := &model.TLSServer{Ciphers: ciphers}
	parts := []string{ciphers.List, strconv.FormatBool(ciphers.ClientOrder)}
	if caIngress != nil {
		s.CA = clientCA.CA
		s.CRL = clientCA.CRL
		s.Depth = caIngress.Listener.ClientCertificates.Depth
		parts = append(parts, clientCA.Hash, strconv.Itoa(s.Depth))
	}
	if name := h.ServedName(); name.Wildcard() {
		parts = append(parts, string(name)) // nginx tries wildcards one by one, so each counts against the limit
	}
	if h.key.Class != "" {
		parts = append(parts, "class "+string(h.key.Class)) // the server listens on other addresses
	}
	s.ID = core.HashOfTexts(parts...)
	return s
}

// whyCannotChangeTLS explains why an Ingress may not change the handshake, or returns "" if it may.
func (h *ingressBuild) whyCannotChangeTLS(v *versions.Version) string {
	switch oldest := h.entries[0].Served; {
	case h.Name == model.AnyHost:
		return "TLS settings need a host name; write one into each rule"
	case oldest.Meta.Namespace != v.Meta.Namespace:
		return fmt.Sprintf("the TLS handshake of host %q belongs to the namespace of %s, the oldest that names the host; "+
			"write the same settings there, or use another host", h.Name, oldest.Key())
	}
	return ""
}

// chooseAuthority picks the client CA of the oldest Ingress that has a usable CA and may change the handshake. Other Ingresses that
// request client certificates are served only if they use the same CA.
func (h *ingressBuild) chooseAuthority() (clientCA *certs.Authority, caIngress *versions.Version) {
	var requestedCAs []*certs.Authority
	for _, e := range h.entries {
		if e.Served.Listener.ClientCertificates == nil {
			continue
		}
		requestedCA := h.readClientCA(e.Served)
		h.handshake.requesters = append(h.handshake.requesters, e)
		requestedCAs = append(requestedCAs, requestedCA)
		if clientCA == nil && requestedCA != nil && h.whyCannotChangeTLS(e.Served) == "" {
			clientCA = requestedCA
			caIngress = e.Served
			h.handshake.authority = core.HashOfTexts(requestedCA.Secret.Namespace, requestedCA.Secret.Name)
			h.handshake.verified = map[*core.Entry]bool{}
		}
	}
	// Compare the CA of each requester with the chosen one.
	for i, e := range h.handshake.requesters {
		switch {
		case requestedCAs[i] == nil: // readClientCA has reported the problem.
		case clientCA == nil:
			h.reportClientCAProblem(e.Served, problem.HostConflict, h.whyCannotChangeTLS(e.Served))
		case requestedCAs[i].Hash != clientCA.Hash:
			h.reportClientCAProblem(e.Served, problem.HostConflict, fmt.Sprintf(
				"clients of host %q are verified with the authorities of %s; use the same ca.crt and ca.crl, or another host", h.Name, caIngress.Key()))
		default:
			h.handshake.verified[e] = true
		}
	}
	return clientCA, caIngress
}

// rejectClientCA makes all Ingresses that depend on the chosen CA fail closed.
func (h *ingressBuild) rejectClientCA(reason problem.Reason, message string) {
	for _, e := range h.handshake.requesters {
		if h.handshake.verified[e] {
			h.reportClientCAProblem(e.Served, reason, message)
		}
	}
	h.handshake.verified = nil
}

// chooseCiphers picks the ciphers of the oldest Ingress that may change the handshake, and warns the Ingresses that disagree.
func (h *ingressBuild) chooseCiphers() (ciphers model.Ciphers, cipherIngress *versions.Version) {
	for _, e := range h.entries {
		v := e.Served
		if v.Listener.Ciphers == (model.Ciphers{}) || v.Listener.Ciphers == ciphers {
			continue
		}
		switch why := h.whyCannotChangeTLS(v); {
		case why != "":
			h.ignoreCiphers(v, problem.HostConflict, why)
		case cipherIngress != nil:
			h.ignoreCiphers(v, problem.HostConflict, fmt.Sprintf(
				"the ciphers of host %q are set by %s, which is older; write the same", h.Name, cipherIngress.Key()))
		default:
			ciphers = v.Listener.Ciphers
			cipherIngress = v
		}
	}
	return ciphers, cipherIngress
}

// ignoreCiphers warns an Ingress that its cipher annotations are not applied.
func (h *ingressBuild) ignoreCiphers(v *versions.Version, reason problem.Reason, message string) {
	setting := "ssl-ciphers"
	if v.Listener.Ciphers.List == "" {
		setting = "ssl-prefer-server-ciphers"
	}
	h.Problems = append(h.Problems, v.Warning(v.Object.Setting(setting).Field, reason, message).Until(problem.SettingIgnored))
}
