package resources

import (
	"cmp"
	"maps"
	"slices"

	"headgate/api/admin"
	"headgate/sync/nginx/luapush"
)

// kind describes one sort of finite resource. A kind can have several resources, each with a name of its own.
type kind struct {
	name string
	unit string // admin.UnitBytes, or "" for a plain count
	// lowPercent is the usage at which the resource counts as running low, so that the status warns and the alert fires.
	lowPercent int64
	alert      string
	// remedy tells the operator what to do. A "user" in that text is whatever consumes the resource, such as a Service or a client IP.
	remedy string
	// measure returns the resources of this kind that the daemon measures itself, by name. They are added to those that the proxy reports, and
	// replace any with the same name. It is nil if the proxy reports them all.
	measure func(*sample) map[string]luapush.Usage
}

// kinds is the list of finite resources. An entry yields the gauges, an alert rule, and the lines in `headgate status` and `headgate top`.
// Run `make generate` after a change, to update docs/operations/alerts.yaml.
func kinds() []kind {
	return []kind{
		{
			name: "connections", alert: "HeadgateLowOnConnections",
			lowPercent: 65, // warn before the proxy starts to reject requests, at 75 %
			remedy:     "repair or scale out the Service that uses the most connections, or raise proxy.workerConnections",
		},
		{
			name: "file-descriptors", alert: "HeadgateLowOnFileDescriptors", lowPercent: 80, measure: (*sample).fileDescriptors,
			remedy: "raise LimitNOFILE= of the systemd unit, or the sysctl fs.file-max for the system",
		},
		{
			name: admin.ResourceConntrack, alert: "HeadgateLowOnConntrack", lowPercent: 75, measure: (*sample).conntrack,
			remedy: "raise the sysctl net.netfilter.nf_conntrack_max; headgate services shows the connections of each TCP and UDP service",
		},
		{
			name: "source-ports", alert: "HeadgateLowOnSourcePorts", lowPercent: 75, measure: (*sample).sourcePorts,
			remedy: "add pods to the Service, or widen the sysctl net.ipv4.ip_local_port_range",
		},
		{
			name: admin.ResourceMemory, alert: "HeadgateLowOnMemory", unit: admin.UnitBytes, measure: (*sample).oldWorkers,
			lowPercent: 50, // At the latest, this warns when one more reload would not fit.
			remedy:     "avoid further reloads until the long connections of the old workers have ended, or add memory",
		},
		{
			name: "disk", alert: "HeadgateLowOnDisk", unit: admin.UnitBytes, measure: (*sample).disks,
			lowPercent: 85, // the proxy rejects large uploads from 95 %
			remedy:     "free some space: rotate the logs for accessLog, or lower proxy.bodySpace and proxy.cacheSpace for stateDir",
		},
		{
			name: "body-space", alert: "HeadgateLowOnBodySpace", unit: admin.UnitBytes,
			lowPercent: 40, // warn early, because the uploads to one hostname reach their own limit at about 50 %
			remedy:     "raise proxy.bodySpace, or turn off buffering for the hostname or namespace that uses the most space",
		},
		{
			name: "shared-dict", alert: "HeadgateLowOnSharedMemory", unit: admin.UnitBytes, lowPercent: 85, measure: (*sample).sharedDicts,
			remedy: "see docs/operations/sizing.md for the data that this shared memory zone holds",
		},
		{
			name: "store", alert: "HeadgateLowOnStore", lowPercent: 80,
			remedy: "look for a flood of clients in that namespace, or use fewer limits and shorter lifetimes there",
		},
	}
}

func (s *sample) resources() (all []admin.Resource) {
	for _, k := range kinds() {
		usages := map[string]luapush.Usage{}
		maps.Copy(usages, s.proxy.Usage[k.name])
		if k.measure != nil {
			maps.Copy(usages, k.measure(s))
		}
		for _, name := range slices.Sorted(maps.Keys(usages)) {
			if usages[name].Limit > 0 { // otherwise it is unlimited, or could not be measured
				all = append(all, k.evaluate(name, usages[name]))
			}
		}
	}
	return all
}

func (k kind) evaluate(name string, usage luapush.Usage) admin.Resource {
	r := admin.Resource{Kind: k.name, Name: name, Unit: k.unit, Used: usage.Used, Limit: usage.Limit, State: admin.ResourceOK}
	for user, used := range usage.Users {
		r.Users = append(r.Users, admin.ResourceUser{Name: user, Used: used})
	}
	slices.SortFunc(r.Users, func(a, b admin.ResourceUser) int {
		return cmp.Or(cmp.Compare(b.Used, a.Used), cmp.Compare(a.Name, b.Name))
	})
	switch {
	case usage.Refused: // the host already rejects something for lack of this resource
		r.State = admin.ResourceExhausted
		r.Remedy = k.remedy
	case r.Percent() >= k.lowPercent:
		r.State = admin.ResourceLow
		r.Remedy = k.remedy
	}
	return r
}
