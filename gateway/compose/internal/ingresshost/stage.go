package ingresshost

import (
	"headgate/gateway/claim"
	"headgate/gateway/compose/internal/certs"
	"headgate/gateway/compose/internal/core"
	"headgate/gateway/compose/internal/routing"
	"headgate/gateway/model"
)

// Stage is the step of a build that turns Ingresses into virtual hosts. A build converts the Kubernetes objects into the proxy's
// configuration. For example, all Ingress rules for shop.example.com become one virtual host. Stage keeps the hosts between builds.
type Stage struct {
	*core.State                // the inputs, options and problems that all stages share
	certs       *certs.Stage   // the stage that parses TLS Secrets
	routing     *routing.Stage // the stage that makes routes from paths

	Hosts map[model.HostKey]*Built
	// Passthroughs are the hosts whose TLS connections go to a backend undecrypted.
	Passthroughs map[model.HostKey]*Passthrough
	// SolverNames are the hosts with a path that answers an ACME challenge.
	SolverNames map[model.HostName]struct{}
	// servers tracks the hosts that need an nginx server block of their own.
	servers tlsServers
	// defaultCertificates holds the default certificate of each Ingress class, or nil if the class uses the generated fallback certificate.
	defaultCertificates map[model.ClassName]*certs.Certificate
}

// New returns the stage as it is before the first build.
func New(state *core.State, certificates *certs.Stage, routes *routing.Stage) *Stage {
	return &Stage{
		State:        state,
		certs:        certificates,
		routing:      routes,
		Hosts:        map[model.HostKey]*Built{},
		Passthroughs: map[model.HostKey]*Passthrough{},
		SolverNames:  map[model.HostName]struct{}{},
		servers:      newTLSServers(),

		defaultCertificates: map[model.ClassName]*certs.Certificate{},
	}
}

// Built is the result of building one virtual host.
type Built struct {
	// Output has the host's routes, and the objects that they depend on.
	routing.Output
	// serverRequest requests an nginx server block with special TLS settings. It is nil if the host uses the defaults.
	serverRequest *serverRequest
	// acmeOrder requests a certificate for the host from ACME. It is nil if the certificate comes from elsewhere.
	acmeOrder *claim.Order
	// passthrough is nil if TLS ends at the gateway.
	passthrough *Passthrough
	// UnservedProtectedPaths holds the paths with access control that are not served, because an older Ingress has the same path
	// or their regex is invalid. A later stage keeps their requests from reaching unprotected routes: for example, a request for a
	// password-protected /admin must not fall through to a public /. It is nil for almost all hosts.
	UnservedProtectedPaths *model.Host
	// Protected is set if a route has access control beyond the global configuration.
	Protected bool
}

// HostTLS returns the hosts with special TLS settings, such as client certificates or ciphers, and their nginx server blocks.
func (st *Stage) HostTLS() model.HostTLS { return st.servers.result }
