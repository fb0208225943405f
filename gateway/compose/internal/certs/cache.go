package certs

import (
	"maps"
	"runtime"
	"slices"
	"sync"

	"headgate/gateway/snapshot"
)

// Cache holds what was read of the newest version of each Secret.
type Cache[T any] map[snapshot.Key]*Parsed[T]

// Parsed is the result of parsing one version of a Secret.
type Parsed[T any] struct {
	src   *snapshot.Secret
	Value T
	Err   error
}

// Of calls parse once for each version.
func (p Cache[T]) Of(src *snapshot.Secret, parse func(*snapshot.Secret) (T, error)) *Parsed[T] {
	if known := p[src.Key]; known == nil || known.src != src {
		value, err := parse(src)
		p[src.Key] = &Parsed[T]{src, value, err}
	}
	return p[src.Key]
}

// ForgetUnused drops the Secrets that have no users.
func (p Cache[T]) ForgetUnused(users map[snapshot.Key]int) {
	maps.DeleteFunc(p, func(key snapshot.Key, _ *Parsed[T]) bool { return users[key] == 0 })
}

// manySecrets is the number of changed Secrets from which it pays to parse them on several cores.
const manySecrets = 64

// ParseAhead parses the changed TLS Secrets that claims name, on all cores. It only fills the cache of Read, so the
// result of a build does not depend on it. With 5,000 certificates, parsing is more than a third of a first build.
func (st *Stage) ParseAhead() {
	if len(st.Inputs.DirtySecrets) < manySecrets {
		return
	}
	var states []*Parsed[*Certificate]
	for _, e := range st.Inputs.Entries {
		if e.Served == nil {
			continue
		}
		for _, section := range e.Served.Listener.TLS {
			key := snapshot.Key{Namespace: e.Served.Meta.Namespace, Name: section.Secret}
			if src, known := st.Inputs.Secrets[key], st.secrets[key]; src != nil && (known == nil || known.src != src) {
				st.secrets[key] = &Parsed[*Certificate]{src: src}
				states = append(states, st.secrets[key])
			}
		}
	}
	var done sync.WaitGroup
	for part := range slices.Chunk(states, len(states)/runtime.GOMAXPROCS(0)+1) {
		done.Go(func() {
			for _, state := range part {
				state.Value, state.Err = Parse(state.src)
			}
		})
	}
	done.Wait()
}
