package manifests

import "headgate/gateway/snapshot"

// Decode reads the objects of one text, such as the output of kubectl get. name stands in messages. What is wrong is in the Faults.
func Decode(name string, content []byte) *snapshot.Snapshot {
	r := parse(name, content)
	s := &snapshot.Snapshot{Faults: r.faults}
	for _, kind := range snapshot.Kinds() {
		objects := map[snapshot.Key]snapshot.Object{}
		for _, o := range r.objects {
			if o.id.kind == kind.Name && objects[o.id.key] == nil {
				objects[o.id.key] = o.value
			}
		}
		kind.Patch(s, objects)
	}
	return s
}
