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

// handshake holds the TLS settings in which a host differs from the default: its client CA and its ciphers. All paths of a host share the
// handshake, so only the namespace of the host's oldest Ingress may change it.
type handshake struct {
	mutualTLSIngresses []*core.Entry        // the Ingresses that request client certificates, oldest first
	usesHostCA         map[*core.Entry]bool // those of them whose CA was chosen for the host; the paths of the others fail closed
	caSecretID         string               // a hash of the namespace and name of the CA's Secret, by which routes refer to the CA
	serverRequest      *serverRequest       // nil if the host uses the default TLS settings
}

// serverRequest is a host's request for an nginx server block with special TLS settings. A quota may deny it.
type serverRequest struct {
	block      *model.TLSServer
	caSecretID string
	requester  *versions.Version // the Ingress whose namespace is charged for the server block
}

func (ib *ingressBuild) chooseHandshake() {
	clientCA, caIngress := ib.chooseClientCA()
	ciphers, cipherIngress := ib.chooseCiphers()
	if caIngress == nil && cipherIngress == nil {
		return
	}
	block := ib.newServerBlock(clientCA, caIngress, ciphers)
	if why, rejected := ib.NginxErrorsByName[block.ID]; rejected && cipherIngress != nil {
		ib.warnOfIgnoredCiphers(cipherIngress, problem.ConfigRejected,
			"nginx does not accept the TLS settings: "+why+"; check the list with 'openssl ciphers'")
		cipherIngress = nil
		if caIngress == nil {
			return
		}
		block = ib.newServerBlock(clientCA, caIngress, model.Ciphers{})
	}
	// If nginx rejects a block that has no ciphers, the CA is at fault.
	if why, rejected := ib.NginxErrorsByName[block.ID]; rejected {
		ib.rejectClientCA(problem.ConfigRejected, "nginx does not accept the Secret: "+why+"; check ca.crt and ca.crl")
		return
	}
	requester := cmp.Or(caIngress, cipherIngress)
	ib.handshake.serverRequest = &serverRequest{block: block, caSecretID: ib.handshake.caSecretID, requester: requester}
	// The quota on server blocks is applied after all hosts are built. If the block does not fit, the host is marked as denied and built
	// again. A denied host keeps the request above, so that it gets its block as soon as there is room.
	hostKey := ib.ServedName().InClass(ib.key.Class)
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

// newServerBlock describes a server block. Its ID is a hash of the settings, so that hosts with equal settings share the block.
// clientCA and caIngress are nil if the host only sets ciphers.
func (ib *ingressBuild) newServerBlock(clientCA *certs.Authority, caIngress *versions.Version, ciphers model.Ciphers) *model.TLSServer {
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

func (ib *ingressBuild) whyCannotChangeTLS(ingress *versions.Version) string {
	oldest := ib.entries[0].Served
	switch {
	case ib.Name == model.AnyHost:
		return "TLS settings need a hostname; write one into each rule"
	case oldest.Meta.Namespace != ingress.Meta.Namespace:
		return fmt.Sprintf("the TLS handshake of host %q belongs to the namespace of %s, the oldest that names the host; "+
			"write the same settings there, or use another host", ib.Name, oldest.Key())
	}
	return ""
}

func (ib *ingressBuild) chooseClientCA() (clientCA *certs.Authority, caIngress *versions.Version) {
	var requestedCAs []*certs.Authority // parallel to mutualTLSIngresses; nil if the Secret is unusable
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
	for i, e := range ib.handshake.mutualTLSIngresses {
		if requestedCAs[i] == nil {
			continue // readClientCA has reported the problem.
		}
		switch {
		case clientCA == nil:
			ib.reportClientCAProblem(e.Served, problem.HostConflict, ib.whyCannotChangeTLS(e.Served))
		case requestedCAs[i].Hash != clientCA.Hash:
			ib.reportClientCAProblem(e.Served, problem.HostConflict, fmt.Sprintf(
				"clients of host %q are verified with the authorities of %s; use the same ca.crt and ca.crl, or another host",
				ib.Name, caIngress.Key()))
		default:
			ib.handshake.usesHostCA[e] = true
			ib.DependOn(requestedCAs[i].Dependencies...)
		}
	}
	return clientCA, caIngress
}

func (ib *ingressBuild) rejectClientCA(reason problem.Reason, message string) {
	for _, e := range ib.handshake.mutualTLSIngresses {
		if ib.handshake.usesHostCA[e] {
			ib.reportClientCAProblem(e.Served, reason, message)
		}
	}
	ib.handshake.usesHostCA = nil
}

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

func (ib *ingressBuild) warnOfIgnoredCiphers(ingress *versions.Version, reason problem.Reason, message string) {
	setting := "ssl-ciphers"
	if ingress.IngressTLS.Ciphers.List == "" {
		setting = "ssl-prefer-server-ciphers"
	}
	annotationField := ingress.Object.Setting(setting).Field
	warning := ingress.Warning(annotationField, reason, message)
	ib.Problems = append(ib.Problems, warning.WithOutcome(problem.SettingIgnored))
}
