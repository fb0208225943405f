package home

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"time"

	"headgate/api/admin"
	"headgate/gateway/claim"
	"headgate/gateway/filter"
	"headgate/gateway/filter/all"
	"headgate/gateway/ipam"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
)

// Loss is something that would stop working if another cluster became the home. `headgate clusters home` refuses a change with losses
// unless it is forced.
type Loss struct {
	// Kind is "route", "conflict", "check", "login", "address", "certificate", "endpoints", "host" or "unknown".
	Kind    string `json:"kind"`
	Message string `json:"message"`
}

type comparison struct {
	oldHome, nextHome gatewayState
	// validBefore and validAfter say for each certificate of oldHome and of nextHome whether it is still valid.
	validBefore, validAfter map[model.CertificateID]bool
	losses                  []Loss
}

func findLosses(old, next gatewayState, now time.Time) []Loss {
	c := comparison{oldHome: old, nextHome: next, validBefore: validCertificates(old, now), validAfter: validCertificates(next, now)}
	c.compareHosts()
	c.compareListeners()
	c.compareStreams()
	c.compareDefaultCertificates()
	c.compareAddresses()
	c.compareEndpoints()
	c.compareLogins()
	return slices.Compact(c.losses)
}

func (c *comparison) addLoss(kind, format string, args ...any) {
	c.losses = append(c.losses, Loss{Kind: kind, Message: admin.OneLine(fmt.Sprintf(format, args...))})
}

func indexBy[K comparable, T any](list []T, key func(T) K) map[K]T {
	index := make(map[K]T, len(list))
	for _, element := range slices.Backward(list) {
		index[key(element)] = element
	}
	return index
}

func validCertificates(s gatewayState, now time.Time) map[model.CertificateID]bool {
	valid := map[model.CertificateID]bool{}
	for _, certificate := range s.result.Model.Certificates {
		valid[certificate.ID] = certificate.NotAfter.After(now)
	}
	return valid
}

func (c *comparison) compareHosts() {
	hosts := indexBy(c.nextHome.result.Model.Hosts, (*model.Host).Key)
	for _, old := range c.oldHome.result.Model.Hosts {
		next := cmp.Or(hosts[old.Key()], &model.Host{})
		if c.validBefore[old.Certificate] && !c.validAfter[next.Certificate] {
			c.addLoss("certificate", "%s would have no valid certificate; its current certificate is from Secret %s", old.Key(), old.Certificate)
		}
		c.compareRoutes(old, next)
	}
}

// The key must not be shown, because a condition on a header may contain a token. If one rule splits its traffic over several routes,
// Variant.Number tells them apart.
func matchKeyOf(r *model.Route) string { return fmt.Sprintln(r.Match, r.Variant.Number) }

func ownerOf(s model.Source) claim.Key {
	return claim.Key{Kind: s.Kind, Namespace: s.Namespace, Name: s.Name}
}

func (c *comparison) compareRoutes(oldHost, nextHost *model.Host) {
	oldByMatch := indexBy(oldHost.Routes, matchKeyOf)
	nextByMatch := indexBy(nextHost.Routes, matchKeyOf)
	for _, old := range oldHost.Routes {
		match := matchKeyOf(old)
		if oldByMatch[match] != old {
			continue // of several routes with the same match, only the first is served
		}
		name := fmt.Sprintf("%s %s of %s", oldHost.Key(), old.Match.Path.Value, ownerOf(old.Source))
		c.compareRoute(name, old, nextByMatch[match])
	}
	// A new, more specific route can take requests away from a check. For example, the old home protects /admin, and the new home also has an
	// unprotected /admin/api. So compare each added route with the old route that gets its requests today.
	for _, added := range nextHost.Routes {
		existedBefore := oldByMatch[matchKeyOf(added)] != nil
		onlyReturnsErrors := added.Unavailable != ""
		if existedBefore || onlyReturnsErrors {
			continue
		}
		if old := routeFor(oldHost, added.Match.Path.Value); old != nil && !keepsChecks(old, added) {
			c.addLoss("check", "the new route %s %s of %s lacks the access control that %s applies to these requests now",
				oldHost.Key(), added.Match.Path.Value, ownerOf(added.Source), ownerOf(old.Source))
		}
	}
}

func (c *comparison) compareRoute(name string, old, next *model.Route) {
	worksNow := old.Unavailable == ""
	if next == nil {
		// Even a failing route matters if it has a check, because its requests would fall through to an unprotected route.
		hasChecks := old.Checks != ""
		if worksNow || hasChecks {
			c.addLoss("route", "%s would disappear", name)
		}
		return
	}
	if next.Unavailable != "" {
		if worksNow {
			c.addLoss("route", "%s would return an error: %s", name, next.Unavailable)
		}
		return
	}
	// If the object that defines the route today also exists in the new home, but another object gets the route, the two conflict there.
	ownerChanges := ownerOf(old.Source) != ownerOf(next.Source)
	switch {
	case ownerChanges && findByName(c.nextHome.objects, ownerOf(old.Source)) != nil:
		c.addLoss("conflict", "%s would go to %s; of two objects that conflict, the older one wins", name, ownerOf(next.Source))
	case !keepsChecks(old, next):
		c.addLoss("check", "the access control of %s would be removed or changed", name)
	case !slices.Equal(old.Backends, next.Backends) && c.oldHome.canServe(old) && !c.nextHome.canServe(next):
		c.addLoss("endpoints", "%s would get other Services, and none of them has a healthy endpoint", name)
	}
}

func routeFor(host *model.Host, path string) *model.Route {
	for _, r := range host.Routes {
		if r.Match.When != nil {
			continue
		}
		routePath := r.Match.Path
		prefix := strings.TrimSuffix(routePath.Value, "/") + "/"
		below := routePath.Type != model.PathExact && strings.HasPrefix(path+"/", prefix)
		if below || routePath.Value == path {
			return r
		}
	}
	return nil
}

// There is no general way to tell whether a changed check is weaker, so every change counts as a loss.
func keepsChecks(old, next *model.Route) bool {
	allowListChanged := old.Clients != "" && old.Clients != next.Clients
	// A route's Closings are the requests that it must reject. For example, Ingress A requires a login for /admin, but has lost its hostname
	// to Ingress B, which has a public "/". B's route for "/" must then reject /admin.
	hasFewerRejectRules := len(next.Closings) < len(old.Closings)
	if allowListChanged || hasFewerRejectRules {
		return false
	}
	if old.Checks == "" {
		return true
	}
	// Route.Checks joins the route's checks in one string. If next's string contains old's, next has the same checks, and perhaps more.
	if !strings.Contains(next.Checks, old.Checks) {
		return false
	}
	// Route.Checks only names the policies and Secrets. To notice a change of their content, such as another password, compare the filters.
	for _, f := range old.Filters {
		if isCheck(f) && !slices.ContainsFunc(next.Filters, func(other model.Filter) bool { return sameFilter(f, other) }) {
			return false
		}
	}
	return true
}

func isCheck(f model.Filter) bool {
	for _, kind := range all.Kinds() {
		controlsAccess := kind.Access != filter.NeverRestricts
		if controlsAccess && kind.Prototype.Kind() == f.Kind() {
			return true
		}
	}
	return false
}

func sameFilter(a, b model.Filter) bool {
	first, firstErr := json.Marshal(a)
	second, secondErr := json.Marshal(b)
	if firstErr != nil || secondErr != nil {
		return false
	}
	return a.Kind() == b.Kind() && bytes.Equal(first, second)
}

func listenersOf(s gatewayState) []*model.PortListener {
	return cmp.Or(s.result.Model.Gateways, &model.Gateways{}).Listeners
}

func (c *comparison) compareListeners() {
	listeners := indexBy(listenersOf(c.nextHome), func(l *model.PortListener) model.ListenerID { return l.ID })
	for _, old := range listenersOf(c.oldHome) {
		next := listeners[old.ID]
		switch {
		case old.Closed: // it serves nothing now, so nothing is lost
		case next == nil || next.Closed:
			c.addLoss("route", "listener %s would not be served", old.ID)
		case old.Clients != nil && !reflect.DeepEqual(old.Clients, next.Clients):
			c.addLoss("check", "the validation of client certificates on listener %s would be removed or changed", old.ID)
		default:
			c.compareListenerCertificates(old, next)
		}
	}
}

func (c *comparison) compareListenerCertificates(old, next *model.PortListener) {
	for _, certificate := range old.Certificates {
		replaces := func(other model.NamedCertificate) bool {
			equivalent := other.ID == certificate.ID || slices.Equal(other.Names, certificate.Names)
			return equivalent && c.validAfter[other.ID]
		}
		if c.validBefore[certificate.ID] && !slices.ContainsFunc(next.Certificates, replaces) {
			c.addLoss("certificate", "listener %s would lose the certificate of Secret %s", old.ID, certificate.ID)
		}
	}
}

func (c *comparison) compareDefaultCertificates() {
	settings := c.oldHome.result.Model.Settings
	defaults := []model.CertificateID{settings.DefaultCertificate}
	for _, class := range settings.Classes {
		defaults = append(defaults, class.DefaultCertificate)
	}
	for _, id := range defaults {
		if c.validBefore[id] && !c.validAfter[id] {
			c.addLoss("certificate", "the default certificate, Secret %s, would be missing or invalid", id)
		}
	}
}

func streamKeyOf(s *model.Stream) string {
	return strings.TrimSpace(fmt.Sprintf("%s://%s %s", s.Transport, s.Address, string(s.ServerName)))
}

func (c *comparison) compareStreams() {
	streams := indexBy(c.nextHome.result.Model.Streams, streamKeyOf)
	for _, old := range c.oldHome.result.Model.Streams {
		name := fmt.Sprintf("%s of %s %s/%s", streamKeyOf(old), old.Kind, old.Namespace, old.Name)
		switch next := streams[streamKeyOf(old)]; {
		case next == nil:
			c.addLoss("route", "%s would disappear", name)
		case next.Kind != old.Kind || next.Namespace != old.Namespace || next.Name != old.Name:
			c.addLoss("conflict", "%s would go to %s %s/%s", name, next.Kind, next.Namespace, next.Name)
		case !keepsSourceRanges(old, next):
			c.addLoss("check", "the source ranges of %s would be removed or changed", name)
		case len(next.Certificates) < len(old.Certificates):
			c.addLoss("certificate", "%s would lose a certificate", name)
		case len(next.ServerNames) < len(old.ServerNames): // The key has only ServerName, which is the first of these hostnames.
			c.addLoss("route", "%s would lose a hostname", name)
		}
	}
}

// A nil list allows all clients.
func keepsSourceRanges(old, next *model.Stream) bool {
	if old.Sources == nil {
		return true
	}
	return next.Sources != nil && slices.Equal(old.Sources, next.Sources)
}

func (c *comparison) compareAddresses() {
	// An address is first Assigned, and becomes Served once it is in the object's status. The new home's statuses have not been written
	// yet, so compare its Assigned addresses with the Served addresses of the old home.
	leases := indexBy(c.nextHome.result.Leases, func(l ipam.Lease) claim.Key { return l.Owner })
	for _, old := range c.oldHome.result.Leases {
		kept := ipam.IPsOf(leases[old.Owner].Assigned)
		for _, address := range ipam.IPsOf(old.Served) {
			if !slices.Contains(kept, address) {
				c.addLoss("address", "%s would lose the address %s", old.Owner, address)
			}
		}
	}
}

func (c *comparison) compareEndpoints() {
	worksBefore := servingPorts(c.oldHome)
	worksAfter := servingPorts(c.nextHome)
	for u := range c.nextHome.result.Model.Upstreams.All() {
		if worksBefore[u.ID.Plain()] && !worksAfter[u.ID.Plain()] {
			c.addLoss("endpoints", "Service %s would have no healthy endpoint that gets traffic", claim.ServiceOf(u.ID))
		}
	}
	for u := range c.oldHome.result.Model.Upstreams.All() {
		service := claim.Key{Kind: "Service", Key: claim.ServiceOf(u.ID)}
		existsOnlyInOldHome := findByName(c.oldHome.objects, service) != nil && findByName(c.nextHome.objects, service) == nil
		if worksBefore[u.ID.Plain()] && existsOnlyInOldHome {
			c.addLoss("endpoints", "%s does not exist in the new primary cluster", service)
		}
	}
}

func servingPorts(s gatewayState) map[model.UpstreamID]bool {
	serving := map[model.UpstreamID]bool{}
	for u := range s.result.Model.Upstreams.All() {
		serving[u.ID.Plain()] = serving[u.ID.Plain()] || hasUsableEndpoint(u)
	}
	return serving
}

func hasUsableEndpoint(u *model.Upstream) bool {
	return u != nil && slices.ContainsFunc(u.Peers, func(p model.Peer) bool {
		if u.Clusters == nil { // there is only one cluster
			return !p.Down
		}
		share := u.Clusters.Shares[p.Cluster]
		clusterGetsTraffic := share.Weight > 0 || share.Standby
		return !p.Down && clusterGetsTraffic
	})
}

func (s gatewayState) canServe(r *model.Route) bool {
	return slices.ContainsFunc(r.Backends, func(b model.Backend) bool { return hasUsableEndpoint(s.result.Model.UpstreamNamed(b.Upstream)) })
}

// compareLogins checks the Secrets of OpenID Connect clients. The key of the login cookies is derived from a Secret's cookieKey, or from
// its clientSecret if it has no cookieKey.
func (c *comparison) compareLogins() {
	cookieKey := func(s *snapshot.Secret) string {
		return cmp.Or(strings.TrimSpace(string(s.Data["cookieKey"])), strings.TrimSpace(string(s.Data["clientSecret"])))
	}
	for _, key := range c.oldHome.result.BackendSecrets {
		old, next := findSecret(c.oldHome.objects, key), findSecret(c.nextHome.objects, key)
		if old != nil && next != nil && cookieKey(old) != cookieKey(next) {
			c.addLoss("login", "Secret %s has another cookieKey or clientSecret, so its users would have to log in again; copy the Secret", key)
		}
	}
}
