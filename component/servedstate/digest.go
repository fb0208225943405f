package servedstate

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"

	"headgate/gateway/snapshot"
	"headgate/vip/served"
)

// digest checksums the Kubernetes objects that a gateway host has read, so that hosts can compare whether they have the same objects.
// It does not use the resulting proxy configuration, because that also depends on each host's settings and health checks.
//
// Each object adds its checksum to the sum of one of several buckets. So an update only has to subtract and add the checksums of the
// objects that have changed. There are several buckets because two hosts in a busy cluster rarely have exactly the same objects at the same
// moment, but most of their buckets still agree.
type digest struct {
	// fromManifests is set if the objects come from manifests instead of a cluster.
	fromManifests bool
	sums          served.Sums
	last          map[string]*snapshot.Snapshot // the previous objects, by cluster name; "" is the main (home) cluster
}

// update returns the sums of a snapshot and of the other clusters that it uses.
func (d *digest) update(objects *snapshot.Snapshot) served.Sums {
	if objects.SecretGrants != nil {
		// In this mode, headgate reads Secrets only in namespaces that grant access. A host keeps watching such a namespace after the last
		// reference to it is gone. Two healthy hosts can therefore have different Secrets, so leave all Secrets out.
		withoutSecrets := *objects
		withoutSecrets.Secrets = nil
		objects = &withoutSecrets
	}
	next := map[string]*snapshot.Snapshot{"": objects}
	for _, c := range objects.Clusters {
		if !c.Home && c.InUse() {
			next[c.Name] = c.Objects
		}
	}
	// Subtract the objects of clusters that are no longer in use, by comparing them with an empty snapshot. Then apply the changes of the
	// clusters that are in use.
	for name, old := range d.last {
		if next[name] == nil {
			d.apply(name, old, &snapshot.Snapshot{})
		}
	}
	for name, current := range next {
		old := d.last[name]
		if old == nil {
			old = &snapshot.Snapshot{}
		}
		d.apply(name, old, current)
	}
	d.last = next
	return d.sums
}

// apply updates the sums for the objects that differ between two snapshots of a cluster. The sums may wrap around, which does no harm.
func (d *digest) apply(cluster string, old, next *snapshot.Snapshot) {
	for _, kind := range snapshot.Kinds() {
		// Skip the optional kinds, because hosts with different configurations may not all read them. Gateway API objects and EdgePolicies are
		// optional too, but they always count.
		if kind.Optional() && kind.Feature != snapshot.GatewayAPI && kind.Feature != snapshot.EdgePolicies {
			continue
		}
		kind.EachChange(old, next, func(key snapshot.Key, before, after snapshot.Object) {
			bucket := hash(cluster, kind.Name, key) % served.Buckets
			d.sums[bucket] += d.checksum(after) - d.checksum(before) // the checksum of nil is 0
		})
	}
}

// checksum identifies the version of an object. It is 0 for an object that other hosts need not have. Examples are a certificate from
// ACME, which has neither a UID nor a file, and a Secret of another type than TLS, which is only read on demand.
func (d *digest) checksum(o snapshot.Object) uint32 {
	if o == nil {
		return 0
	}
	if secret, isSecret := o.(*snapshot.Secret); isSecret && secret.Type != "kubernetes.io/tls" {
		return 0
	}
	meta := o.Metadata()
	if meta.UID != "" { // an object from a cluster
		return hash(meta.UID, meta.ResourceVersion, meta.Generation)
	}
	isManifest := meta.Origin != ""      // Origin is the file
	if !isManifest || !d.fromManifests { // manifests count only if they are the source of the routes
		return 0
	}
	// A manifest has no version, so hash its content. Leave out its file (Origin) and the time at which it was first seen (Created), because
	// those differ between hosts.
	var fields map[string]json.RawMessage
	text, _ := json.Marshal(o) // all objects of a snapshot can be encoded
	_ = json.Unmarshal(text, &fields)
	delete(fields, "Created")
	delete(fields, "Origin")
	text, _ = json.Marshal(fields)
	return hash(string(text))
}

func hash(values ...any) uint32 {
	sum := sha256.Sum256(fmt.Appendln(nil, values...))
	return binary.BigEndian.Uint32(sum[:])
}
