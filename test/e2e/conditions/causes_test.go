package conditions

import (
	"net/netip"
	"slices"
	"time"

	"headgate/api/admin"
	"headgate/api/vipclient"
	"headgate/component/quarantine"
	"headgate/component/servedstate"
	"headgate/config"
	"headgate/gateway/bgpconfig"
	"headgate/gateway/failure"
	"headgate/gateway/model"
	"headgate/gateway/snapshot"
	"headgate/group/drift"
	"headgate/group/gossip"
	"headgate/internal/health"
	"headgate/internal/sorted"
	"headgate/ops/symptoms"
	"headgate/sync/telemetry/traffic"
	"headgate/vip/floating"
	"headgate/vip/served"
	"headgate/vip/speaker"
)

// This file lists a way to cause each condition.

// host is a simulated host: the raw facts from which the daemon derives its conditions.
type host struct {
	admin.Status
	vip           vipclient.Status
	inventory     symptoms.Inventory
	failingRoutes []traffic.RouteFigures
	builds        symptoms.BuildTimer
}

// healthyHost returns the host edge1 without any fault. It is the standby for edge2, which owns the VIP.
func healthyHost() *host {
	h := &host{inventory: symptoms.Inventory{Routes: 40, Upstreams: 20, Endpoints: 60}}
	h.Status = admin.Status{
		Version: "v1", Time: time.Now(), Ready: true,
		Source: admin.Source{Synced: true, Healthy: true},
		Proxy:  admin.Proxy{Reachable: true, Workers: []admin.Worker{{PID: 8}}},
	}
	h.vip.Status = speaker.Status{
		Host: "edge1", Ready: true,
		Members: []speaker.MemberStatus{{Host: "edge2", Alive: true, Ready: true}},
		VIPs:    []speaker.VIPStatus{{Name: "web", Addresses: []string{"192.0.2.10/32 eth0"}, Owner: "edge2", State: speaker.Backup}},
	}
	return h
}

// worseThanPartner returns a function that gives a host a fault.
func worseThanPartner(fault served.Fault) func(*host) {
	return func(h *host) { h.Conditions = servedstate.Conditions(served.Finding{Fault: fault, Partner: "edge2"}) }
}

func neverClosed(traffic.RouteKey) (why, problemID string) { return "", "" }

// status combines the facts as the daemon does. It first records a healthy state one second earlier, so that a drop in the number of
// routes or endpoints counts as a sudden loss.
func (h *host) status() admin.Status {
	var losses symptoms.LossDetector
	losses.Observe(h.Time.Add(-time.Second), healthyHost().inventory)
	withVIP := config.Config{VIP: config.VIP{Interface: "eth0", Addresses: []string{"192.0.2.10"}}}
	s := h.Status
	failing := symptoms.FailingRoutes(traffic.Traffic{Failing: h.failingRoutes}, neverClosed)
	s.Conditions = slices.Concat(s.Conditions, losses.Observe(h.Time, h.inventory), failing,
		h.builds.Conditions(h.Time), h.vip.HostConditions(withVIP))
	return s
}

// exitCodeEffect says whether a condition makes `headgate status` and `headgate doctor` exit with an error. Users' scripts rely on the
// exit codes, so the tables below repeat them instead of reading them from health.Catalog.
type exitCodeEffect int

const (
	noFailure exitCodeEffect = iota
	statusFails
	statusAndDoctorFail
)

// cause is a test case: apply changes a healthy host so that it has exactly the condition named by code.
type cause struct {
	code   health.Code
	effect exitCodeEffect
	apply  func(*host)
}

func causes() []cause {
	return slices.Concat(sourceCauses(), hostCauses(), vipCauses(), externalCauses())
}

// sourceCauses covers faults in reading and applying the Kubernetes objects.
func sourceCauses() []cause {
	return []cause{
		{health.SourceNotSynced, statusFails, func(h *host) { h.Source = admin.Source{Error: "refused"} }},
		{health.SourceFailing, noFailure, func(h *host) { h.Source.Error = "timeout" }},
		{health.SourceUnreadable, statusFails, func(h *host) { h.Source.Healthy = false }},
		{health.KubeconfigNotInUse, statusFails, func(h *host) { h.Source = admin.Source{Synced: true, PreviousKubeconfig: true} }},
		{health.PermissionMissing, noFailure, func(h *host) { h.Source.MissingPermissions = []string{"watch services"} }},
		{health.CredentialExpiring, noFailure, func(h *host) { h.Source.Credential = &admin.Credential{Kind: "token"} }},
		// StoredAt is set while the daemon cannot reach the home cluster, and uses a saved copy of its objects.
		{health.HomeClusterUnavailable, statusFails, func(h *host) { h.Source.StoredAt = h.Time }},
		{health.ClusterProblem, statusFails, func(h *host) {
			h.Clusters = []admin.Cluster{{Name: "green", InUse: true, Source: admin.Source{Error: "401"}, Problems: []string{"401"}}}
		}},
		{health.DeletionHeld, statusFails, func(h *host) { h.LossGuard.HeldDeletion = &admin.Held{} }},
		{health.EndpointsQuarantined, statusFails, func(h *host) {
			h.Conditions = quarantine.Conditions([]quarantine.Endpoint{{Address: netip.MustParseAddrPort("10.244.1.2:80")}})
		}},
		{health.ClusterCARotated, noFailure, func(h *host) { h.Source.CARotated = true }},
		{health.StateTooOld, statusFails, func(h *host) { h.LossGuard.TooOld = true }},
		{health.ServingLastKnownGood, statusFails, func(h *host) { h.LastKnownGood = true }},
		{health.SyncFailed, statusFails, func(h *host) {
			h.Error = "push: timeout"
			h.Revision.Desired++
		}},
		{health.StateIncomplete, statusFails, func(h *host) { h.Ready = false }},
		{health.ChangePending, statusFails, func(h *host) { h.Pending = []string{"a sync run is under way"} }},
		{health.AddressNotPublished, noFailure, func(h *host) { // The tests of ops/symptoms cause it.
			h.Conditions.Add(health.AddressNotPublished, "Ingresses get no address")
		}},
		{health.UnknownHostName, noFailure, func(h *host) { // The tests of component/publish cause it.
			h.Conditions.Add(health.UnknownHostName, "publish.hosts names edge9, which is no host of the group")
		}},
		{health.KubeconfigServerDown, noFailure, func(h *host) { h.Source.FailedAPIServer = "https://192.0.2.9:6443" }},
		{health.BuildSlow, noFailure, func(h *host) { h.builds.Start(h.Time.Add(-time.Minute)) }},
	}
}

// hostCauses covers faults of the host's processes, resources and configuration.
func hostCauses() []cause {
	return []cause{
		{health.ProxyUnreachable, statusAndDoctorFail, func(h *host) { h.Proxy.Reachable = false }},
		{health.ProxyMasterLost, statusFails, func(h *host) { h.Proxy.Error = "the port is in use" }},
		{health.WorkerHung, statusAndDoctorFail, func(h *host) { h.Proxy.Workers[0].SeenMs = 16_000 }}, // no report for more than 15 s
		{health.WorkerErrors, statusFails, func(h *host) { h.Proxy.Workers[0].Errors = []string{"host/a: invalid"} }},
		{health.WorkerCrashed, noFailure, func(h *host) { h.Proxy.WorkerCrashes = 5 }},
		{health.ProxyUpdatePending, noFailure, func(h *host) { // test/integration/proxies causes it with a real nginx
			h.Conditions = health.List{health.New(health.ProxyUpdatePending, "nginx still runs the old libssl")}
		}},
		{health.ProxyUpdateFailed, noFailure, func(h *host) { // test/integration/proxies causes it with a real nginx
			h.Conditions = health.List{health.New(health.ProxyUpdateFailed, "the update of libssl has failed")}
		}},
		{health.RivalDaemon, statusFails, func(h *host) { h.RivalDaemon = "other" }},
		{health.ObjectsTooLarge, statusFails, func(h *host) { h.TooLarge = []string{"host/a"} }},
		{health.DaemonOutdated, statusFails, func(h *host) { h.BinaryVersion = "v2" }},
		{health.ProcessOutdated, statusFails, func(h *host) { h.VIPProcess = &admin.Process{Version: "v0"} }},
		{health.VIPProcessUnreachable, statusAndDoctorFail, func(h *host) { h.VIPProcess = &admin.Process{Error: "stopped"} }},
		{health.StreamProcessUnreachable, statusAndDoctorFail, func(h *host) { h.StreamProcess = &admin.Process{Error: "stopped"} }},
		{health.StreamsOutdated, statusFails, func(h *host) { h.Conditions.Add(health.StreamsOutdated, "the table is refused") }},
		{health.ForwardingOutdated, statusFails, func(h *host) { h.ForwardingError = "timeout" }},
		{health.MostNodesLost, statusAndDoctorFail, func(h *host) { h.Reach.FreezeReason = "3 of 3 nodes are lost" }},
		{health.ResourceExhausted, statusAndDoctorFail, func(h *host) {
			h.Resources = []admin.Resource{{Kind: "connections", State: admin.ResourceExhausted}}
		}},
		{health.DiskFull, statusAndDoctorFail, func(h *host) {
			h.Resources = []admin.Resource{{Kind: "disk", Name: "stateDir", Used: 99, Limit: 100, State: admin.ResourceExhausted}}
		}},
		{health.StateLogFailing, statusFails, func(h *host) { h.StateLog.Error = "read-only file system" }},
		{health.ComponentFailed, statusFails, func(h *host) {
			h.FailedComponents = []admin.FailedComponent{{Name: "metrics", Error: "in use"}}
		}},
		{health.ACMEFailing, statusFails, func(h *host) { h.ACME = []string{"the clock is wrong"} }},
		{health.TracingFailing, noFailure, func(h *host) { h.Tracing.Error = "refused" }},
		{health.DashboardPortTaken, noFailure, func(h *host) { h.Conditions.Add(health.DashboardPortTaken, "nc listens on 127.0.0.1:9792") }},
		{health.ConfigRefused, statusFails, func(h *host) { h.RefusedConfig = "unknown key" }},
		{health.RestartPending, statusFails, func(h *host) { h.PendingRestart = []string{"stateDir"} }},
		{health.DirectivesRefused, statusFails, func(h *host) { h.RefusedIncludes = []string{"site.conf"} }},
		{health.DirectivesMissing, statusAndDoctorFail, func(h *host) { h.MissingIncludes = []string{"site.conf"} }},
		{health.WrongCluster, statusFails, worseThanPartner(served.OtherCluster)},
		{health.SharesOutdated, statusFails, worseThanPartner(served.OutdatedShares)},
		{health.RoutesMissing, statusFails, worseThanPartner(served.MissingRoutes)},
		{health.BehindPartner, statusFails, worseThanPartner(served.MissedChanges)},
		{health.FilesMissing, statusFails, func(h *host) { h.Group.MissingFiles = []string{"plugin tenant.lua"} }},
	}
}

// vipCauses covers faults that the VIP process reports.
func vipCauses() []cause {
	return []cause{
		{health.VIPWithoutOwner, statusAndDoctorFail, func(h *host) {
			h.vip.VIPs[0].Owner = ""
			h.vip.VIPs[0].Intent = "waits"
		}},
		{health.VIPNotRouted, statusAndDoctorFail, func(h *host) { h.vip.VIPs[0].LacksBGPSession = true }},
		{health.VIPConflict, noFailure, func(h *host) { h.vip.VIPs[0].ForeignMAC = "aa:00:00:00:00:01" }},
		{health.HostAddressChanged, noFailure, func(h *host) { h.vip.LostAddress = "192.0.2.11" }},
		{health.VIPNotEligible, statusFails, func(h *host) { h.vip.VIPs[0].Obstacle = "eth0 is down" }},
		{health.VIPReleased, noFailure, func(h *host) {
			h.vip.VIPs[0].Released = true
			h.vip.VIPs[0].Obstacle = "it was released"
		}},
		{health.VIPPending, statusFails, func(h *host) {
			h.vip.VIPs[0].Owner = ""
			h.vip.VIPs[0].State = speaker.Init
		}},
		{health.VIPHookFailing, statusAndDoctorFail, func(h *host) { h.vip.Hook = failingHookOn("edge1") }},
		{health.VIPProxyNotReady, statusFails, func(h *host) {
			h.vip.Ready = false
			h.vip.Health = "it hangs"
		}},
		{health.VIPProcessStopping, statusFails, func(h *host) { h.vip.Stopping = true }},
		// RoutesOnly means that the VIP process was started before any VIP was configured.
		{health.VIPRestartNeeded, statusAndDoctorFail, func(h *host) { h.vip.RoutesOnly = true }},
		{health.VIPConfigNotInUse, statusFails, func(h *host) { h.vip.ConfigFaults = []string{"gossip.keyFile cannot be used"} }},
		{health.VIPSetupIncomplete, noFailure, func(h *host) {
			h.vip.Diagnose(health.New(health.VIPSetupIncomplete, "the port is in use"))
		}},
		{health.BGPSessionFailing, noFailure, func(h *host) {
			h.vip.BGP = []bgpconfig.Session{{Peer: "tor", Fault: bgpconfig.Lost, Message: "closed"}}
		}},
		{health.ForwardingFailed, statusAndDoctorFail, func(h *host) {
			h.vip.Services = &vipclient.Services{Conditions: health.List{health.New(health.ForwardingFailed, "no table")}}
		}},
		{health.ForwardingBlocked, statusAndDoctorFail, func(h *host) {
			h.vip.Services = &vipclient.Services{Conditions: health.List{health.New(health.ForwardingBlocked, "rp_filter")}}
		}},
		{health.ForwardingFirewalled, statusAndDoctorFail, func(h *host) {
			h.vip.Services = &vipclient.Services{Conditions: health.List{health.New(health.ForwardingFirewalled, "ufw drops")}}
		}},
		{health.SourcePortsExhausted, statusAndDoctorFail, func(h *host) {
			h.vip.Services = &vipclient.Services{Conditions: health.List{health.New(health.SourcePortsExhausted, "add pods")}}
		}},
		{health.ForwardingIncomplete, noFailure, func(h *host) {
			h.vip.Services = &vipclient.Services{Conditions: health.List{health.New(health.ForwardingIncomplete, "not copied")}}
		}},
		{health.ControlPlaneNodeDown, noFailure, func(h *host) {
			h.vip.ControlPlane = []vipclient.ControlPlaneEndpoint{{Down: true, Detail: "connection refused"}}
		}},
		{health.HostGivesWay, noFailure, func(h *host) { h.vip.DegradedReason = "the daemon has stopped answering" }},
		{health.HostDrained, noFailure, func(h *host) { h.vip.Draining = true }},
	}
}

// externalCauses covers faults outside this host's own processes: in backends, in plugins, and in the members, which are the other hosts
// that share the VIPs.
func externalCauses() []cause {
	return []cause{
		{health.MemberDown, noFailure, func(h *host) { h.vip.Members[0].Alive = false }},
		{health.MemberDegraded, noFailure, func(h *host) { h.vip.Members[0].Ready = false }},
		{health.MemberDegraded, noFailure, func(h *host) { h.vip.Hook = failingHookOn("edge2") }},
		{health.MemberIncompatible, noFailure, func(h *host) { h.vip.Members[0].Error = "version 9" }},
		{health.MemberLinkFailing, noFailure, func(h *host) {
			h.vip.Gossip = &gossip.Status{Conditions: []gossip.Condition{{Peer: "edge2", Message: "it has another key"}}}
		}},
		// HasLongLifetime is set if no other host could take over. The VIPs then stay in the kernel for a long time, even if the VIP process
		// ends.
		{health.NoStandby, noFailure, func(h *host) { h.vip.HasLongLifetime = true }},
		{health.HostNameClash, noFailure, func(h *host) { h.vip.Gossip = &gossip.Status{Clash: "another host is called edge1"} }},
		{health.MembersIgnored, noFailure, func(h *host) { h.vip.IgnoredMembers = "vip.members is set, but there is no key" }},
		// Together with this host, MaxHosts other members are one too many.
		{health.GroupTooLarge, noFailure, func(h *host) { h.vip.Members = slices.Repeat(h.vip.Members, speaker.MaxHosts) }},
		{health.HostsDiffer, noFailure, func(h *host) {
			h.Group.Differences = []drift.Difference{{Hosts: []string{"edge2"}, Part: drift.Version, Items: []string{"v0"}}}
		}},
		{health.CountsNotShared, noFailure, func(h *host) { h.Group.Replication.ErrorsByHost = map[string]string{"edge2": "timeout"} }},
		{health.RouteFailing, noFailure, func(h *host) {
			route := traffic.ParseLabel("shop.test\nshop/web\ncart\n80")
			h.failingRoutes = []traffic.RouteFigures{{RouteKey: route, Figures: traffic.Figures{Requests: 100, ErrorShare: 0.86}}}
		}},
		{health.RouteUnanswered, noFailure, func(h *host) {
			gaveUp := []failure.Summary{{Host: "shop.test", Object: "shop/web", Service: "cart", Reason: failure.ClientGaveUp, Failed: 3}}
			failure.Rank(gaveUp)
			h.Conditions = symptoms.ShownConditions(nil, traffic.Traffic{Unanswered: gaveUp}, neverClosed)
			h.Conditions[0].FailureReason = "" // The commands would show it in place of the code.
		}},
		{health.ManyRetries, noFailure, func(h *host) {
			retried := traffic.ServiceRetries{Requests: 100, Retries: 29}
			services := map[string]traffic.ServiceRetries{"a/web": retried, "b/web": retried, "c/web": retried}
			var detector symptoms.RetryDetector
			detector.Observe(h.Time.Add(-time.Minute), services)
			h.Conditions = detector.Observe(h.Time, services)
		}},
		{health.EndpointsUnhealthy, noFailure, func(h *host) { h.HealthChecks.AllDown = []string{"shop/web/80"} }},
		{health.PodsNotReady, noFailure, func(h *host) {
			slice := &snapshot.EndpointSlice{Service: snapshot.Key{Namespace: "shop", Name: "web"}, Endpoints: []snapshot.Endpoint{{}}}
			var unready symptoms.UnreadyServices
			unready.Observe(h.Time.Add(-time.Minute), &model.Model{Upstreams: sorted.Of(&model.Upstream{ID: "shop/web/80"})},
				&snapshot.Snapshot{EndpointSlices: sorted.Of(slice)})
			h.Conditions = unready.Conditions(h.Time)
		}},
		{health.NoEndpoints, noFailure, func(h *host) { h.inventory.Endpoints = 0 }},
		{health.MostRoutesLost, noFailure, func(h *host) { h.inventory = symptoms.Inventory{} }},
		{health.MostEndpointsLost, noFailure, func(h *host) { h.inventory.Endpoints = 5 }}, // of 60
		{health.PluginTaskFailing, noFailure, func(h *host) {
			h.Proxy.Workers[0].FailingTasks = map[string]string{"plugin bans": "timeout"}
		}},
	}
}

func failingHookOn(owner string) *vipclient.Hook {
	return &vipclient.Hook{Assignments: []floating.Assignment{{VIP: "web", Owner: owner, State: floating.Failing, Error: "exit status 1"}}}
}
