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
	mutualTLSIngresses []*core.Entry        // the Ingresses that request client certificates, oldest first
	usesHostCA         map[*core.Entry]bool // those of them whose CA was chosen for the host; the paths of the others fail closed
	caSecretID         string               // a hash of the namespace and name of the CA's Secret, by which routes refer to the CA
	request            *serverRequest       // nil for the default handshake
}

// serverRequest is a host's request for an nginx server block with special TLS settings. A quota may deny it.
type serverRequest struct {
	server     *model.TLSServer
	caSecretID string            // the same as in handshake
	requester  *versions.Version // the Ingress whose namespace is charged for the server block
}

// chooseHandshake chooses the host's client CA and ciphers, and requests a server block for them.
func (ib *ingressBuild) chooseHandshake() {
	clientCA, caIngress := ib.chooseClientCA()
	ciphers, cipherIngress := ib.chooseCiphers()
	if caIngress == nil && cipherIngress == nil {
		return
	}
	server := ib.newServer(clientCA, caIngress, ciphers)
	// NginxErrorsByName has nginx's error message for each server block that failed in an earlier reload. If this block is among them, try
	// again without the ciphers.
	if why, rejected := ib.NginxErrorsByName[server.ID]; rejected && cipherIngress != nil {
		ib.warnOfIgnoredCiphers(cipherIngress, problem.ConfigRejected,
			"nginx does not accept the TLS settings: "+why+"; check the list with 'openssl ciphers'")
		cipherIngress = nil
		if caIngress == nil {
			return
		}
		server = ib.newServer(clientCA, caIngress, model.Ciphers{})
	}
	// If they are rejected even without ciphers, the CA is at fault.
	if why, rejected := ib.NginxErrorsByName[server.ID]; rejected {
		ib.rejectClientCA(problem.ConfigRejected, "nginx does not accept the Secret: "+why+"; check ca.crt and ca.crl")
		return
	}
	requester := cmp.Or(caIngress, cipherIngress)
	ib.handshake.request = &serverRequest{server: server, caSecretID: ib.handshake.caSecretID, requester: requester}
	// The quota on server blocks is applied only after all hosts are built. So the first build of a host assumes that it gets its block. If
	// the quota denies the block, the host is built again, and only that second build enters the branch below. The request above stays in
	// place, so that the host gets its block as soon as there is room.
	hostKey := ib.ServedName().In(ib.key.Class) // the hostname together with its ingress class
	if ib.stage.servers.denied[hostKey] {
		message := fmt.Sprintf("namespace %s asks for too many different client authorities and cipher lists (at most %d on "+
			"%d hosts, and %d for "+
			"all namespaces; each wildcard host counts as one); use the settings of an older host",
			requester.Meta.Namespace, MaxServersPerNamespace, maxTLSHostsPerNamespace, MaxTotalServers)
		ib.rejectClientCA(problem.TooManySettings, message)
		if cipherIngress != nil {
			ib.warnOfIgnoredCiphers(cipherIngress, problem.TooManySettings, message)
		}
	}
}

// newServer describes a server block. Its ID is a hash of the settings, so that hosts with equal settings share the block.
// clientCA and caIngress are nil if the host only sets ciphers.
func (ib *ingressBuild) newServer(clientCA *certs.Authority, caIngress *versions.Version, ciphers model.Ciphers) *model.TLSServer {
	s := &model.TLSServer{Ciphers: ciphers}
	hashInputs := []string{ciphers.List, strconv.FormatBool(ciphers.ClientOrder)}
	if caIngress != nil {
		s.CA = clientCA.CA
		s.CRL = clientCA.CRL
		s.Depth = caIngress.IngressTLS.ClientCertificates.Depth
		hashInputs = append(hashInputs, clientCA.Hash, strconv.Itoa(s.Depth))
	}
	if name := ib.ServedName(); name.Wildcard() {
		// nginx tries wildcard names one by one, so their number must be limited. Adding the name to the hash gives each wildcard host its own
		// block. Each then counts against the quota on server blocks.
		hashInputs = append(hashInputs, string(name))
	}
	if ib.key.Class != "" {
		// The class is only set for an ingress class with dedicated addresses. Its blocks cannot serve the hosts of other classes.
		hashInputs = append(hashInputs, "class "+string(ib.key.Class))
	}
	s.ID = core.HashOfTexts(hashInputs...)
	return s
}

// whyCannotChangeTLS explains why an Ingress may not change the handshake, or returns "" if it may.
func (ib *ingressBuild) whyCannotChangeTLS(ingress *versions.Version) string {
	switch oldest := ib.entries[0].Served; {
	case ib.Name == model.AnyHost:
		return "TLS settings need a host name; write one into each rule"
	case oldest.Meta.Namespace != ingress.Meta.Namespace:
		return fmt.Sprintf("the TLS handshake of host %q belongs to the namespace of %s, the oldest that names the host; "+
			"write the same settings there, or use another host", ib.Name, oldest.Key())
	}
	return ""
}

// chooseClientCA picks the client CA of the oldest Ingress that has a usable CA and may change the handshake. Other Ingresses that request
// client certificates are served only if they use the same CA. The function records all this in ib.handshake.
func (ib *ingressBuild) chooseClientCA() (clientCA *certs.Authority, caIngress *versions.Version) {
	var requestedCAs []*certs.Authority // parallel to mutualTLSIngresses; nil if the Secret is unusable
	// ib.entries lists the host's Ingresses, oldest first.
	for _, e := range ib.entries {
		if e.Served.IngressTLS.ClientCertificates == nil {
			continue
		}
		requestedCA := ib.readClientCA(e.Served)
		ib.handshake.mutualTLSIngresses = append(ib.handshake.mutualTLSIngresses, e)
		requestedCAs = append(requestedCAs, requestedCA)
		if clientCA == nil && requestedCA != nil && ib.whyCannotChangeTLS(e.Served) == "" {
			clientCA = requestedCA
			caIngress = e.Served
			ib.handshake.caSecretID = core.HashOfTexts(requestedCA.Secret.Namespace, requestedCA.Secret.Name)
			ib.handshake.usesHostCA = map[*core.Entry]bool{}
		}
	}
	// Compare the CA of each Ingress with the chosen one.
	for i, e := range ib.handshake.mutualTLSIngresses {
		if requestedCAs[i] == nil {
			continue // readClientCA has reported the problem.
		}
		switch {
		case clientCA == nil: // This Ingress has a usable CA, so it was passed over because it may not change the handshake.
			ib.reportClientCAProblem(e.Served, problem.HostConflict, ib.whyCannotChangeTLS(e.Served))
		case requestedCAs[i].Hash != clientCA.Hash:
			ib.reportClientCAProblem(e.Served, problem.HostConflict, fmt.Sprintf(
				"clients of host %q are verified with the authorities of %s; use the same ca.crt and ca.crl, or another host",
				ib.Name, caIngress.Key()))
		default:
			ib.handshake.usesHostCA[e] = true
		}
	}
	return clientCA, caIngress
}

// rejectClientCA makes all Ingresses that depend on the chosen CA fail closed.
func (ib *ingressBuild) rejectClientCA(reason problem.Reason, message string) {
	for _, e := range ib.handshake.mutualTLSIngresses {
		if ib.handshake.usesHostCA[e] {
			ib.reportClientCAProblem(e.Served, reason, message)
		}
	}
	ib.handshake.usesHostCA = nil
}

// chooseCiphers picks the ciphers of the oldest Ingress that may change the handshake, and warns the Ingresses that disagree.
func (ib *ingressBuild) chooseCiphers() (ciphers model.Ciphers, cipherIngress *versions.Version) {
	for _, e := range ib.entries {
		ingress := e.Served
		setsNoCiphers := ingress.IngressTLS.Ciphers == (model.Ciphers{})
		agreesWithChoice := ingress.IngressTLS.Ciphers == ciphers
		if setsNoCiphers || agreesWithChoice {
			continue
		}
		if why := ib.whyCannotChangeTLS(ingress); why != "" {
			ib.warnOfIgnoredCiphers(ingress, problem.HostConflict, why)
			continue
		}
		if cipherIngress != nil {
			ib.warnOfIgnoredCiphers(ingress, problem.HostConflict, fmt.Sprintf(
				"the ciphers of host %q are set by %s, which is older; write the same", ib.Name, cipherIngress.Key()))
			continue
		}
		ciphers = ingress.IngressTLS.Ciphers
		cipherIngress = ingress
	}
	return ciphers, cipherIngress
}

// warnOfIgnoredCiphers warns an Ingress that its cipher annotations are not applied.
func (ib *ingressBuild) warnOfIgnoredCiphers(ingress *versions.Version, reason problem.Reason, message string) {
	setting := "ssl-ciphers"
	if ingress.IngressTLS.Ciphers.List == "" {
		setting = "ssl-prefer-server-ciphers"
	}
	annotationField := ingress.Object.Setting(setting).Field
	warning := ingress.Warning(annotationField, reason, message)
	ib.Problems = append(ib.Problems, warning.WithOutcome(problem.SettingIgnored))
}
