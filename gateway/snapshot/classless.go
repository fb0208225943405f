package snapshot

import (
	"slices"
	"strings"

	coordinationv1 "k8s.io/api/coordination/v1"
)

// ClasslessAnnotation is an annotation on the leader-election Lease that all gateway hosts share. It lists the Ingresses that have no
// ingress class but are served anyway, as "namespace/name" separated by spaces.
const ClasslessAnnotation = "headgate.io/served-without-class"

// maxClasslessBytes limits the size of the list, because Kubernetes allows only 256 KiB of annotations per object.
const maxClasslessBytes = 200 << 10

// Classless is the shared record of the served Ingresses that name no class, so that all edge hosts serve the same ones.
type Classless struct {
	// Served lists the Ingresses without a class that some host serves, sorted.
	Served []Key `json:"Served"`
}

// FromLease reads the record from the Lease. The result is never nil.
func FromLease(in *coordinationv1.Lease) *Classless {
	c := &Classless{}
	for entry := range strings.FieldsSeq(in.Annotations[ClasslessAnnotation]) {
		if namespace, name, ok := strings.Cut(entry, "/"); ok {
			c.Served = append(c.Served, Key{Namespace: namespace, Name: name})
		}
	}
	slices.SortFunc(c.Served, Key.Compare)
	return c
}

// ClasslessText returns the value of ClasslessAnnotation for sorted keys, and the number of keys that did not fit.
func ClasslessText(keys []Key) (text string, omitted int) {
	var b strings.Builder
	for i, key := range keys {
		name := key.String()
		if b.Len()+1+len(name) > maxClasslessBytes {
			return b.String(), len(keys) - i
		}
		if i > 0 {
			b.WriteByte(' ')
		}
		b.WriteString(name)
	}
	return b.String(), 0
}

func (c *Classless) Has(key Key) bool {
	if c == nil {
		return false
	}
	_, has := slices.BinarySearchFunc(c.Served, key, Key.Compare)
	return has
}

func (c *Classless) Equal(o *Classless) bool {
	if c == nil || o == nil {
		return c == o
	}
	if c == o {
		return true
	}
	return slices.Equal(c.Served, o.Served)
}
