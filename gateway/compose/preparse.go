package compose

import (
	"runtime"
	"slices"
	"sync"

	"headgate/gateway/snapshot"
)

// manySecrets is the number of changed Secrets from which it pays to parse them on several cores.
const manySecrets = 64

// preparseSecrets parses the changed TLS Secrets that claims name, on all cores. It only fills the cache of readSecret, so the
// result of a build does not depend on it. With 5,000 certificates, parsing is more than a third of a first build.
func (b *Builder) preparseSecrets() {
	if len(b.inputs.dirtySecrets) < manySecrets {
		return
	}
	var states []*secretState
	for _, e := range b.inputs.entries {
		if e.served == nil {
			continue
		}
		for _, section := range e.served.Listener.TLS {
			key := snapshot.Key{Namespace: e.served.Meta.Namespace, Name: section.Secret}
			if src, known := b.inputs.secrets[key], b.secrets[key]; src != nil && (known == nil || known.src != src) {
				b.secrets[key] = &secretState{src: src}
				states = append(states, b.secrets[key])
			}
		}
	}
	var done sync.WaitGroup
	for part := range slices.Chunk(states, len(states)/runtime.GOMAXPROCS(0)+1) {
		done.Go(func() {
			for _, state := range part {
				state.good, state.err = parseCertificate(state.src)
			}
		})
	}
	done.Wait()
}
