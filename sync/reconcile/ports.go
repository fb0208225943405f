package reconcile

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"headgate/gateway/compose"
	"headgate/gateway/model"
	"headgate/gateway/plan"
	"headgate/gateway/snapshot"
	"headgate/sync/nginx/nginxproc"
)

// A Gateway can ask for any port, but another program may already use it. So after each build of the model (the desired routes and
// listeners), the reconcile loop checks the new ports. For example, if a Gateway asks for port 22 and sshd has it, the loop tells the
// Builder to refuse that port, builds again without it, and checks periodically whether the port has become free.
//
// A listener is either "configured" in headgate.yaml, or added by a Gateway, whose namespace is then in the listener's field OpenedBy.
// A wildcard listener such as 0.0.0.0:80 "covers" 192.0.2.1:80, which means that it accepts the connections to that address too.
//
// storedConfig is the loop's record on disk of the last applied nginx.conf. Its list Opened has the listeners that Gateways have added,
// and the configured listeners on which a Gateway has enabled HTTP/2.
//
// Some TCP ports need no listener, because the kernel forwards their connections straight to the pods. These are the "forwarded" ports.

// Ports finds out whether other programs on this host occupy a port. *nginxproc.Proxy implements it.
type Ports interface {
	// Unavailable says why nginx cannot listen on the address, or returns "". heldByService is true if a systemd service has the port, and
	// so will want it again after a restart.
	Unavailable(netip.AddrPort) (reason string, heldByService bool)
	// Free reports whether nothing listens on the address. It is cheaper than Unavailable, but also counts nginx's own sockets as occupying
	// the address.
	Free(netip.AddrPort) bool
	// InUse is like Unavailable, for a TCP port that the kernel forwards to pods without nginx.
	InUse(netip.AddrPort) (reason string, heldByService bool)
	// UDPInUse finds the sockets of other programs on the ports of UDP listeners.
	UDPInUse([]netip.AddrPort) map[netip.AddrPort]nginxproc.UDPSocket
}

// portTracker tracks the ports that Gateways ask for. A port that nginx cannot open is refused and left out of nginx.conf, because it
// would make the whole reload fail.
type portTracker struct {
	cfg     *Config
	conf    *servedConf
	proxy   *proxyState
	limiter *reloadLimiter

	refused map[netip.AddrPort]string // the reason for each refused port
	// serviceLastSeenAt records when a systemd service was last seen on a refused port.
	serviceLastSeenAt map[netip.AddrPort]time.Time
	// conflictFreeForwarded marks the forwarded TCP ports that were checked and have no conflict.
	conflictFreeForwarded map[netip.AddrPort]bool
	// servicePorts are those of them that belong to Services. They are checked again at nextServiceCheck.
	servicePorts     []netip.AddrPort
	nextServiceCheck time.Time
	// udpPorts lists the UDP ports of the last build. takenUDP has the subset that other programs occupy.
	udpPorts []netip.AddrPort
	takenUDP map[netip.AddrPort]compose.TakenPort
	// Opening or closing a port takes a reload, and each namespace may cause only a limited number of reloads.
	requesters []string // the namespaces whose limit the next reload counts against
	throttled  []string // the namespaces that have reached the limit, so that their port changes must wait
}

// serviceRestartGrace is how long the port of a systemd service must stay free before a Gateway gets it.
// Otherwise a Gateway could take the port of an API server that is just restarting.
const serviceRestartGrace = 10 * time.Minute

func throttledPortMessage() string {
	return fmt.Sprintf("a new port needs a reload of nginx, but the namespace has caused many reloads in the last hour; "+
		"the port opens in %v at the latest", plan.MaxReloadDelay)
}

// buildWithUsablePorts builds the model repeatedly until nginx can open all its ports. The loop ends because each further build knows
// of more unusable ports.
func (t *portTracker) buildWithUsablePorts(s *snapshot.Snapshot) *compose.Result {
	for {
		built := t.cfg.Builder.Build(s, time.Now())
		if usable := t.checkPortsOfBuild(built); usable != nil {
			return usable
		}
	}
}

// If checkPortsOfBuild finds new unusable ports, it reports them to the Builder and returns nil, and the caller must build again.
func (t *portTracker) checkPortsOfBuild(result *compose.Result) *compose.Result {
	t.requesters = nil
	if t.cfg.Ports == nil {
		return result
	}
	if !slices.Equal(t.udpPorts, result.UDPPorts) {
		t.udpPorts = result.UDPPorts
		conflictsChanged := t.updateUDPConflicts()
		if conflictsChanged {
			return nil
		}
	}
	// Without Gateways, there is nothing more to check, unless earlier Gateways have left open, refused or checked ports to clean up.
	hasEarlierGatewayPorts := len(t.conf.stored.Opened)+len(t.refused)+len(t.conflictFreeForwarded) > 0
	t.servicePorts = result.ServiceTCPPorts
	if result.Model.Gateways == nil && len(t.servicePorts) == 0 && !hasEarlierGatewayPorts {
		return result
	}
	// Start with the refusals that this build already knew. Any additional refusal requires another build.
	refused := map[netip.AddrPort]string{}
	maps.Copy(refused, result.RefusedPorts)
	refusedBefore := len(refused)
	t.checkForwarded(slices.Concat(result.ForwardedTCPPorts, t.servicePorts), refused)
	adjusted := *result.Model
	adjusted.Listeners = keepWildcards(adjusted.Listeners, t.conf.stored.Opened)
	added := subtractGatewayListeners(adjusted.Listeners, t.conf.stored.Opened)
	removed := subtractGatewayListeners(t.conf.stored.Opened, adjusted.Listeners)
	// The stored listeners are certain to be open only if nginx runs the stored nginx.conf.
	storedPortsAreOpen := !t.proxy.stale && t.conf.stored.Generation == t.proxy.applied.Config.Generation
	if !storedPortsAreOpen {
		added = subtractGatewayListeners(adjusted.Listeners, nil) // every Gateway listener counts as new
	}
	for _, listener := range added {
		if reason := t.unavailableReason(listener, adjusted.Listeners); reason != "" {
			refused[listener.Address] = reason
		}
	}
	// Opening and closing ports takes a reload, and the limit on reloads per namespace may postpone it. Skip that check if a port was just
	// refused, because another build follows anyway.
	mustWait := false
	if storedPortsAreOpen && len(refused) == refusedBefore {
		mustWait = t.throttlePortChanges(slices.Concat(added, removed))
	}
	if mustWait {
		adjusted.Listeners = postponeListenerChanges(adjusted.Listeners, added, removed, refused)
	}
	t.refused = refused
	t.cfg.Builder.RefusePorts(refused)
	if len(refused) > refusedBefore {
		return nil
	}
	next := *result
	next.Model = &adjusted
	return &next
}

// postponeListenerChanges undoes the changes in wanted, so that nginx needs no reload. An added listener stays closed, so its address is
// refused unless an open listener covers it.
func postponeListenerChanges(wanted, added, removed []model.Listener, refused map[netip.AddrPort]string) []model.Listener {
	open := slices.DeleteFunc(wanted, func(listener model.Listener) bool { return slices.Contains(added, listener) })
	open = append(open, removed...)
	for _, listener := range added {
		coversListener := func(other model.Listener) bool {
			return other.Covers(listener.Address) && other.Scheme == listener.Scheme && other.ProxyProtocol == listener.ProxyProtocol
		}
		if !slices.ContainsFunc(open, coversListener) {
			refused[listener.Address] = throttledPortMessage()
		}
	}
	return open
}

// Two cases need no check. A listener has no socket of its own if a wildcard listener in `all` covers it. And a private nginx
// (Layout.Private), as in `headgate explain`, opens no public ports.
func (t *portTracker) unavailableReason(listener model.Listener, all []model.Listener) string {
	isCoveringWildcard := func(other model.Listener) bool {
		return other.Address != listener.Address && other.Covers(listener.Address)
	}
	if t.cfg.Ports == nil || t.cfg.Layout.Private || slices.ContainsFunc(all, isCoveringWildcard) {
		return ""
	}
	return t.checkOnePort(listener.Address, t.cfg.Ports.Unavailable)
}

// checkForwarded refuses each new forwarded TCP port on which a program of this host listens. Otherwise the kernel would silently
// deliver the connections to that program.
func (t *portTracker) checkForwarded(wanted []netip.AddrPort, refused map[netip.AddrPort]string) {
	conflictFree := make(map[netip.AddrPort]bool, len(wanted))
	for _, a := range wanted {
		// Check each port only once. A private nginx opens no public ports, and needs no check.
		alreadyChecked := refused[a] != "" || t.conflictFreeForwarded[a]
		if !alreadyChecked && !t.cfg.Layout.Private {
			if reason := t.checkOnePort(a, t.cfg.Ports.InUse); reason != "" {
				refused[a] = reason
			}
		}
		conflictFree[a] = refused[a] == ""
	}
	t.conflictFreeForwarded = conflictFree
}

func (t *portTracker) checkOnePort(a netip.AddrPort, check func(netip.AddrPort) (string, bool)) string {
	reason, heldByService := check(a)
	if !heldByService {
		return reason
	}
	if t.serviceLastSeenAt == nil {
		t.serviceLastSeenAt = map[netip.AddrPort]time.Time{}
	}
	t.serviceLastSeenAt[a] = time.Now()
	return fmt.Sprintf("%s, or free this one: headgate then uses it after %v, or when headgate restarts", reason, serviceRestartGrace)
}

// shouldRetryPort reports whether a refused port is worth checking again, which is true in two cases:
//
//   - The port is free, and no systemd service has had it within serviceRestartGrace.
//   - The port is not free, but a configured listener covers it, so its holder is our own nginx and not another program.
func (t *portTracker) shouldRetryPort(a netip.AddrPort) bool {
	lastSeen, hadService := t.serviceLastSeenAt[a]
	if t.cfg.Ports.Free(a) {
		return !hadService || time.Since(lastSeen) >= serviceRestartGrace
	}
	if hadService {
		t.serviceLastSeenAt[a] = time.Now() // The port is still occupied, so the grace period starts again.
	}
	if t.proxy.stale { // The loop does not know whether nginx is running, so another program may hold the port.
		return false
	}
	return slices.ContainsFunc(t.cfg.Listeners, func(configured model.Listener) bool { return configured.Covers(a) })
}

// Two listeners that differ only in their namespace count as equal, so OpenedBy is cleared before the comparison.
func subtractGatewayListeners(listeners, others []model.Listener) []model.Listener {
	known := make(map[model.Listener]bool, len(others))
	for _, listener := range others {
		if listener.OpenedBy != "" {
			listener.OpenedBy = ""
			known[listener] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(listeners), func(listener model.Listener) bool {
		configured := listener.OpenedBy == ""
		listener.OpenedBy = ""
		return configured || known[listener]
	})
}

// keepWildcards adds the open wildcard listeners that cannot be closed. Suppose that nginx listens on 0.0.0.0:8080, and a Gateway now
// wants only 192.0.2.1:8080. A reload opens new sockets before it closes old ones, so the two would collide. The wildcard therefore stays.
func keepWildcards(wanted, open []model.Listener) []model.Listener {
	all := slices.Clone(wanted)
	for _, listener := range open {
		isGatewayWildcard := listener.OpenedBy != "" && listener.Address.Addr().IsUnspecified()
		if !isGatewayWildcard {
			continue
		}
		coversWanted := slices.ContainsFunc(wanted, func(w model.Listener) bool { return w.OpenedBy != "" && listener.Covers(w.Address) })
		isWantedItself := slices.ContainsFunc(wanted, func(w model.Listener) bool { return w.Address == listener.Address })
		if coversWanted && !isWantedItself {
			all = append(all, listener)
		}
	}
	return all
}

func (t *portTracker) throttlePortChanges(changed []model.Listener) bool {
	var namespaces []string
	for _, listener := range changed {
		namespaces = append(namespaces, listener.OpenedBy)
	}
	if t.limiter.delayFor(namespaces, time.Now()) <= 0 {
		t.requesters = namespaces
		return false
	}
	namespaces = append(namespaces, t.throttled...)
	slices.Sort(namespaces)
	t.throttled = slices.Compact(namespaces)
	return true
}

// recheck reports whether a new build is needed: a refused port has become free, the UDP conflicts have changed, or a throttled reload
// may now proceed.
func (t *portTracker) recheck() (needsBuild bool) {
	udpConflictsChanged := t.updateUDPConflicts()
	throttleEnded := t.limiter.hasWaitEnded(t.throttled)
	refusedBefore := len(t.refused)
	// Forget each refusal that is worth another try. The next build then checks that port again.
	maps.DeleteFunc(t.refused, func(a netip.AddrPort, reason string) bool {
		if reason == throttledPortMessage() {
			return throttleEnded
		}
		return t.shouldRetryPort(a)
	})
	maps.DeleteFunc(t.serviceLastSeenAt, func(a netip.AddrPort, _ time.Time) bool { return t.refused[a] == "" })
	if throttleEnded {
		t.throttled = nil
	}
	portBecameFree := len(t.refused) < refusedBefore
	if throttleEnded || portBecameFree || t.limiter.hasWaitEnded(t.limiter.throttled) {
		t.cfg.Builder.RefusePorts(t.refused)
		return true
	}
	return udpConflictsChanged || t.hasLostServicePort()
}

// serviceCheckInterval is long, because the check of a port that the stream process serves lists all sockets.
const serviceCheckInterval = 5 * time.Second

// hasLostServicePort finds a program that has started since a Service got its port. The kernel already prefers that program.
func (t *portTracker) hasLostServicePort() (isLost bool) {
	if t.cfg.Layout.Private || time.Now().Before(t.nextServiceCheck) {
		return false
	}
	t.nextServiceCheck = time.Now().Add(serviceCheckInterval)
	for _, a := range t.servicePorts {
		if !t.conflictFreeForwarded[a] {
			continue
		}
		if reason, _ := t.cfg.Ports.InUse(a); reason != "" {
			delete(t.conflictFreeForwarded, a)
			isLost = true
		}
	}
	return isLost
}

func listenersFromGateways(all, configured []model.Listener) []model.Listener {
	var result []model.Listener
	for _, listener := range all {
		withoutHTTP2 := listener
		withoutHTTP2.HTTP2 = false
		gainedHTTP2 := listener.HTTP2 && slices.Contains(configured, withoutHTTP2)
		if listener.OpenedBy != "" || gainedHTTP2 {
			result = append(result, listener)
		}
	}
	return result
}

// storedListeners returns the listeners for starting nginx before the cluster has been read: the configured listeners, plus the
// Gateway listeners of the last applied nginx.conf. lost is true if a Gateway's port is left out because it is now unavailable.
func (t *portTracker) storedListeners() (all []model.Listener, lost bool) {
	all = slices.Clone(t.cfg.Listeners)
	opened := slices.SortedFunc(slices.Values(t.conf.stored.Opened), func(a, b model.Listener) int { return a.Address.Compare(b.Address) })
	for _, listener := range opened {
		// Opened includes a configured listener only if a Gateway has enabled HTTP/2 without TLS on it. The result already has that listener,
		// so only enable HTTP/2 again. Skip that if headgate.yaml has since changed the listener to HTTPS.
		servesAddressOf := func(configured model.Listener) bool { return listener.Covers(configured.Address) }
		if i := slices.IndexFunc(t.cfg.Listeners, servesAddressOf); i >= 0 {
			if all[i].Scheme == model.HTTP {
				all[i].HTTP2 = true
			}
			continue
		}
		if listener.OpenedBy == "" { // a configured listener that has since been removed from headgate.yaml
			continue
		}
		if t.unavailableReason(listener, all) != "" {
			lost = true
			continue
		}
		all = append(all, listener)
	}
	return all, lost
}

// LostPorts reports whether a Gateway port of the last applied nginx.conf is now unavailable, so that nginx would start without it.
func LostPorts(cfg Config) bool {
	stored, _ := readStoredConfig(cfg.AppliedFile) // An unreadable file counts as having no Gateway ports.
	ports := portTracker{cfg: &cfg, conf: &servedConf{stored: stored}}
	_, lost := ports.storedListeners()
	return lost
}
