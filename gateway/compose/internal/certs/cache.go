package certs

import (
	"maps"
	"runtime"
	"slices"
	"sync"

	"headgate/gateway/snapshot"
)

// Cache holds the result of parsing the newest version of each Secret.
type Cache[T any] map[snapshot.Key]*Parsed[T]

// Parsed is the result of parsing one version of a Secret.
type Parsed[T any] struct {
	src   *snapshot.Secret // the version that was parsed, compared by pointer
	Value T
	Err   error
}

// GetOrParse returns the cached result for this version of the Secret, and calls parse if there is none.
func (c Cache[T]) GetOrParse(src *snapshot.Secret, parse func(*snapshot.Secret) (T, error)) *Parsed[T] {
	if known := c[src.Key]; known == nil || known.src != src {
		value, err := parse(src)
		c[src.Key] = &Parsed[T]{src, value, err}
	}
	return c[src.Key]
}

// ForgetUnused drops the Secrets that nothing references. users has the number of references to each Secret.
func (c Cache[T]) ForgetUnused(users map[snapshot.Key]int) {
	maps.DeleteFunc(c, func(key snapshot.Key, _ *Parsed[T]) bool { return users[key] == 0 })
}

// parallelThreshold is the number of changed Secrets at which parsing them in parallel becomes worthwhile.
const parallelThreshold = 64

// ParseChangedSecrets parses, in parallel, the changed TLS Secrets that served objects reference. It only fills st.parsedSecrets, the Cache
// from which Stage.Read takes certificates, so it does not affect the result of a build. It exists for speed: with 5,000 certificates,
// parsing takes more than a third of the first build.
//
// A build computes the proxy's configuration from the Kubernetes objects, and Stage is its step for certificates. Inputs.Entries has an
// entry for each Ingress or similar object, and Inputs.DirtySecrets has the Secrets that have changed.
func (st *Stage) ParseChangedSecrets() {
	if len(st.Inputs.DirtySecrets) < parallelThreshold {
		return
	}
	// Create an empty cache entry for each referenced Secret whose current version has not been parsed yet.
	var pending []*Parsed[*Certificate]
	for _, e := range st.Inputs.Entries {
		if e.Served == nil { // No version of this object is served.
			continue
		}
		for _, section := range e.Served.IngressTLS.TLS {
			key := snapshot.Key{Namespace: e.Served.Meta.Namespace, Name: section.Secret}
			src := st.Inputs.Secrets[key]
			cached := st.parsedSecrets[key]
			alreadyParsed := cached != nil && cached.src == src
			if src != nil && !alreadyParsed {
				st.parsedSecrets[key] = &Parsed[*Certificate]{src: src}
				pending = append(pending, st.parsedSecrets[key])
			}
		}
	}
	// Fill the entries, with at most one goroutine per CPU.
	var done sync.WaitGroup
	secretsPerCPU := len(pending)/runtime.GOMAXPROCS(0) + 1
	for part := range slices.Chunk(pending, secretsPerCPU) {
		done.Go(func() {
			for _, parsed := range part {
				parsed.Value, parsed.Err = Parse(parsed.src)
			}
		})
	}
	done.Wait()
}
