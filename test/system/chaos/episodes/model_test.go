package episodes

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
)

// key names an object of the model. Hostnames follow from it: the Ingresses "root" and "admin" of namespace a share "web.a.test", and its
// HTTPRoute has "route.a.test".
type key struct{ kind, namespace, name string }

func (k key) String() string { return k.kind + " " + k.namespace + "/" + k.name }

// steady is the namespace whose objects never change, apart from their pods.
const steady = "steady"

func namespaces() []string { return []string{"a", "b", steady} }

func internalClass() key            { return key{"IngressClass", "", "internal"} }
func gatewayOf(ns string) key       { return key{"Gateway", ns, "gateway"} }
func routeOf(ns string) key         { return key{"HTTPRoute", ns, "route"} }
func balancerOf(ns string) key      { return key{"Service", ns, "balancer"} }
func usersOf(ns string) key         { return key{"Secret", ns, "users"} }
func policyOf(ns string) key        { return key{"EdgePolicy", ns, "policy"} }
func ingressOf(ns, name string) key { return key{"Ingress", ns, name} }

// The checks that an object can ask for.
const (
	noCheck    = ""
	byPassword = "password"
	byClientIP = "client IP" // which the lab's client fails
	byPolicy   = "policy"
)

// object has the fields of all kinds. It is immutable.
type object struct {
	app         string
	check       string
	password    string
	isInternal  bool       // an Ingress of the class "internal"
	needsReload bool       // an Ingress with its own buffer size, or a Gateway with a further port
	port        uint16     // of a Service
	usesRelay   bool       // a Service that needs the stream process
	wants       netip.Addr // the address that a Gateway or Service asks for
}

func (o *object) String() string {
	if o == nil {
		return "missing"
	}
	return fmt.Sprintf("{app: %q, check: %q, password: %q, internal: %t, reload: %t, port: %d, relay: %t, wants: %s}",
		o.app, o.check, o.password, o.isInternal, o.needsReload, o.port, o.usesRelay, o.wants)
}

const extraGatewayPort = 8081

// model has the objects, and their earlier versions since the group last settled. nil stands for a missing object.
type model struct {
	versions map[key][]*object
	// addresses has what the statuses of the existing Gateways and Services say. atStart is its content when the group last settled.
	addresses, atStart map[key][]netip.Addr
	wasDeleted         map[key]bool // since the group last settled
}

func newModel() *model {
	return &model{versions: map[key][]*object{}, addresses: map[key][]netip.Addr{}, wasDeleted: map[key]bool{}}
}

func (m *model) history(k key) []*object {
	if len(m.versions[k]) == 0 {
		return []*object{nil}
	}
	return m.versions[k]
}

func (m *model) current(k key) *object { return m.history(k)[len(m.history(k))-1] }

func (m *model) set(k key, o *object) {
	m.versions[k] = append(m.history(k), o)
	if o == nil {
		m.wasDeleted[k] = true
		delete(m.addresses, k)
	}
}

// hasOpenRequest reports whether an object asks for an address that its status does not have yet.
func (m *model) hasOpenRequest() bool {
	for k := range m.versions {
		if o := m.current(k); o != nil && o.wants.IsValid() && len(m.addresses[k]) == 0 {
			return true
		}
	}
	return false
}

func (m *model) forgetHistory() {
	for k := range m.versions {
		m.versions[k] = []*object{m.current(k)}
	}
	m.atStart = maps.Clone(m.addresses)
	clear(m.wasDeleted)
}

func (m *model) String() string {
	var lines []string
	for k, versions := range m.versions {
		line := fmt.Sprint(k, " at ", m.atStart[k], ", then at ", m.addresses[k], ":")
		for _, o := range versions {
			line += "\n\t" + o.String()
		}
		lines = append(lines, line+"\n")
	}
	slices.Sort(lines)
	return strings.Join(lines, "")
}

// The outcomes of a request, besides the name of an application.
const (
	noAnswer     = "no answer" // includes 502 and 504, which any fault of the network can cause
	notFound     = "404"
	unauthorized = "401"
	forbidden    = "403"
	closed       = "closed" // 500 or 503
	// wrongCertificate is never allowed.
	wrongCertificate = "a wrong certificate"
)

// view returns one version of each object.
type view func(key) *object

// ingressOutcome says what a request gets on an address of the Ingresses. A class in headgate.yaml needs no IngressClass.
func ingressOutcome(v view, r request) string {
	if r.site != "web" {
		return notFound
	}
	names := []string{"root"}
	if r.path == "/admin" {
		names = []string{"admin", "root"}
	}
	for _, name := range names {
		if ingress := v(ingressOf(r.namespace, name)); ingress != nil && ingress.isInternal == r.toInternalVIP {
			return checkedOutcome(v, r, ingress)
		}
	}
	return notFound
}

// poolOutcome says what a request gets on the address of a Gateway or Service.
func poolOutcome(v view, r request, owner key) string {
	o, port := v(owner), r.address.Port()
	switch {
	case o == nil:
		return noAnswer
	case owner.kind == "Service" && port == o.port:
		return owner.namespace + "/" + owner.name
	case owner.kind == "Service" || r.isUDP || (port != 80 && (port != extraGatewayPort || !o.needsReload)):
		return noAnswer
	}
	if route := v(routeOf(owner.namespace)); route != nil && r.site == "route" && r.namespace == owner.namespace {
		return checkedOutcome(v, r, route)
	}
	return notFound
}

func checkedOutcome(v view, r request, route *object) string {
	check := route.check
	if check == byPolicy {
		policy := v(policyOf(r.namespace))
		if policy == nil {
			return closed
		}
		check = policy.check
	}
	switch check {
	case byClientIP:
		return forbidden
	case byPassword:
		users := v(usersOf(r.namespace))
		if users == nil {
			return closed
		}
		if r.password != users.password {
			return unauthorized
		}
	}
	return r.namespace + "/" + route.app
}

// possibleOutcomes evaluates outcome for each combination of versions. Kinds are watched separately, so a host may see any of them.
func (m *model) possibleOutcomes(outcome func(view) string) (outcomes []string) {
	var explore func(chosen map[key]*object)
	explore = func(chosen map[key]*object) {
		var undecided *key
		result := outcome(func(k key) *object {
			o, isChosen := chosen[k]
			if !isChosen && undecided == nil {
				undecided = &k
			}
			return o
		})
		if undecided == nil {
			outcomes = append(outcomes, result)
			return
		}
		for _, version := range m.history(*undecided) {
			next := maps.Clone(chosen)
			next[*undecided] = version
			explore(next)
		}
	}
	explore(map[key]*object{})
	return outcomes
}

// possibleOwners returns the objects that may have had a pool address since the group last settled. A host serves a new object before its
// status says where, so that object may have any address that was free.
func (m *model) possibleOwners(address netip.Addr) (owners []key) {
	for _, ns := range namespaces() {
		for _, k := range []key{gatewayOf(ns), balancerOf(ns)} {
			hadIt := slices.Contains(m.atStart[k], address)
			if hadIt && !m.wasDeleted[k] {
				return []key{k}
			}
			isNew := m.wasDeleted[k] || m.atStart[k] == nil
			if hadIt || isNew {
				owners = append(owners, k)
			}
		}
	}
	return owners
}

// allowedOutcomes returns what a request may get at any time since the group last settled.
func (m *model) allowedOutcomes(r request) []string {
	allowed := []string{noAnswer}
	if !r.toPool {
		allowed = append(allowed, m.possibleOutcomes(func(v view) string { return ingressOutcome(v, r) })...)
	} else {
		for _, owner := range m.possibleOwners(r.address.Addr()) {
			allowed = append(allowed, m.possibleOutcomes(func(v view) string { return poolOutcome(v, r, owner) })...)
			if owner.kind == "Gateway" && !r.isUDP && len(m.history(owner)) > 1 { // nginx may still or already have the port, but not the listener.
				allowed = append(allowed, notFound)
			}
		}
	}
	slices.Sort(allowed)
	return slices.Compact(allowed)
}

// mayLackSecret reports whether a request's route may have just begun to need its Secret. It fails closed if that takes long to read.
func (m *model) mayLackSecret(r request) bool {
	parts := []key{ingressOf(r.namespace, "root"), ingressOf(r.namespace, "admin"), policyOf(r.namespace)}
	if r.toPool {
		parts = []key{routeOf(r.namespace), gatewayOf(r.namespace), policyOf(r.namespace)}
	}
	hasChanged := r.namespace != steady && slices.ContainsFunc(parts, func(k key) bool { return len(m.history(k)) > 1 })
	r.password = ""
	return hasChanged && slices.Contains(m.allowedOutcomes(r), unauthorized)
}
