package gatewayapi

import (
	"maps"
	"slices"

	"headgate/gateway/claim"
	"headgate/gateway/snapshot"
)

// Translation is incremental: an object is translated again only if something that it has read changes. Each dependency is a kind
// and a key. Besides real kinds such as "Service", there are these pseudo-kinds for derived data. Their texts only have to be unique.
//
// For example, an HTTPRoute with the backend billing/api in another namespace depends on ("Service", billing/api) and on
// (queryGrantsInNamespace, billing). A new ReferenceGrant in billing therefore makes the route stale.
const (
	queryLoadedSecret          = "listed Secret"  // a Secret that is used only if it is already loaded, and is not fetched on demand
	queryGrantsInNamespace     = "grants in"      // the ReferenceGrants in the namespace Key.Name
	foreignPoliciesInNamespace = "foreign in"     // other products' policies in the namespace Key.Name
	queryTLSPoliciesOfService  = "policies of"    // the BackendTLSPolicies of a Service
	queryDNSResult             = "resolution of"  // the DNS result for Key.Name
	gatewaysOf                 = "gateways of"    // the Gateways that route to a Service
	defaultGateways            = "default ones"   // the list of default Gateways (no key)
	regexVerdicts              = "regex verdicts" // the proxy's validation results for regexes (no key)
	queryUnreadKinds           = "unread kinds"   // the kinds of objects that could not be read (no key)
	foreignObjects             = "foreign ones"   // other products' objects for which headgate.yaml may name a replacement (no key)
	queryACMENames             = "stored names"   // the names that have a certificate in the ACME store (no key)
)

// relation maps each key to a set of values. Empty sets are removed.
type relation[K, V comparable] map[K]map[V]struct{}

func (r relation[K, V]) add(key K, member V) {
	if r[key] == nil {
		r[key] = map[V]struct{}{}
	}
	r[key][member] = struct{}{}
}

func (r relation[K, V]) remove(key K, member V) {
	delete(r[key], member)
	if len(r[key]) == 0 {
		delete(r, key)
	}
}

// take removes a set and returns it.
func (r relation[K, V]) take(key K) map[V]struct{} {
	members := r[key]
	delete(r, key)
	return members
}

// dependencies tracks which objects must be translated again. In this type, a "reader" is a Kubernetes object whose translation has read a
// dependency, such as an HTTPRoute that has looked up a Service. A snapshot.Key is a namespace and a name, and a claim.Key adds the kind to
// it.
type dependencies struct {
	dependenciesByReader map[claim.Key][]claim.Key                    // the dependencies of each reader
	readers              map[string]relation[snapshot.Key, claim.Key] // the readers of each dependency, by its kind and key
	stale                relation[string, snapshot.Key]               // the objects to translate again, by kind
	cachedKeysByKind     map[string][]snapshot.Key                    // cached results of keysRead
}

func newDependencies() dependencies {
	return dependencies{
		dependenciesByReader: map[claim.Key][]claim.Key{}, readers: map[string]relation[snapshot.Key, claim.Key]{},
		stale: relation[string, snapshot.Key]{}, cachedKeysByKind: map[string][]snapshot.Key{},
	}
}

// record notes that reader must be translated again when dependency changes.
func (d *dependencies) record(reader, dependency claim.Key) {
	if d.readers[dependency.Kind] == nil {
		d.readers[dependency.Kind] = relation[snapshot.Key, claim.Key]{}
	}
	if _, known := d.readers[dependency.Kind][dependency.Key][reader]; !known {
		d.readers[dependency.Kind].add(dependency.Key, reader)
		d.dependenciesByReader[reader] = append(d.dependenciesByReader[reader], dependency)
		delete(d.cachedKeysByKind, dependency.Kind)
	}
}

// forget removes all recorded dependencies of reader.
func (d *dependencies) forget(reader claim.Key) {
	for _, dependency := range d.dependenciesByReader[reader] {
		d.readers[dependency.Kind].remove(dependency.Key, reader)
		delete(d.cachedKeysByKind, dependency.Kind)
	}
	delete(d.dependenciesByReader, reader)
}

// markChanged marks all readers of a dependency as stale.
func (d *dependencies) markChanged(kind string, key snapshot.Key) {
	for reader := range d.readers[kind][key] {
		d.stale.add(reader.Kind, reader.Key)
	}
}

// keysRead returns the sorted keys of all dependencies of one kind. It omits keys that are not valid object names.
func (d *dependencies) keysRead(kind string) []snapshot.Key {
	list, known := d.cachedKeysByKind[kind]
	if !known {
		list = slices.SortedFunc(maps.Keys(d.readers[kind]), snapshot.Key.Compare)
		list = slices.DeleteFunc(list, isInvalidKey)
		d.cachedKeysByKind[kind] = list
	}
	return list
}
