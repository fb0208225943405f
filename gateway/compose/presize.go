package compose

import "headgate/gateway/snapshot"

// presize makes room in the large maps before the first build. To grow them step by step takes a tenth of it.
func (b *Builder) presize(s *snapshot.Snapshot) {
	in := &b.inputs
	if len(in.entries)+len(in.services)+len(in.slices)+len(in.secrets) > 0 {
		return
	}
	ingresses, services := len(s.Ingresses), len(s.Services)
	makeRoom(&in.entries, ingresses)
	makeRoom(&in.unsettled, ingresses)
	makeRoom(&in.byHost, ingresses)
	makeRoom(&in.dirtyHosts, ingresses)
	makeRoom(&b.memory.lastGood, ingresses)
	makeRoom(&b.hosts, ingresses)
	makeRoom(&b.changedHosts, ingresses)

	makeRoom(&in.services, services)
	makeRoom(&in.slices, services)
	makeRoom(&in.dirtyServices, services)
	makeRoom(&in.dirtyEndpoints, services)

	makeRoom(&in.secrets, len(s.Secrets))
	makeRoom(&in.dirtySecrets, len(s.Secrets))
}

// makeRoom replaces an empty map with one that has room for so many entries.
func makeRoom[K comparable, V any](m *map[K]V, entries int) {
	if len(*m) == 0 {
		*m = make(map[K]V, entries)
	}
}
