package compose

import (
	"maps"
	"runtime"
	"slices"
	"sync"

	"headgate/gateway/snapshot"
)

// parsedSecrets holds what was read of the newest version of each Secret.
type parsedSecrets[T any] map[snapshot.Key]*parsedSecret[T]

type parsedSecret[T any] struct {
	src   *snapshot.Secret
	value T
	err   error
}

// of calls parse once for each version.
func (p parsedSecrets[T]) of(src *snapshot.Secret, parse func(*snapshot.Secret) (T, error)) *parsedSecret[T] {
	if known := p[src.Key]; known == nil || known.src != src {
		value, err := parse(src)
		p[src.Key] = &parsedSecret[T]{src, value, err}
	}
	return p[src.Key]
}

func (p parsedSecrets[T]) forgetUnused(users map[snapshot.Key]int) {
	maps.DeleteFunc(p, func(key snapshot.Key, _ *parsedSecret[T]) bool { return users[key] == 0 })
}

// manySecrets is the number of changed Secrets from which it pays to parse them on several cores.
const manySecrets = 64

// preparseSecrets parses the changed TLS Secrets that claims name, on all cores. It only fills the cache of readSecret, so the
// result of a build does not depend on it. With 5,000 certificates, parsing is more than a third of a first build.
func (b *Builder) preparseSecrets() {
	if len(b.inputs.dirtySecrets) < manySecrets {
		return
	}
	var states []*parsedSecret[*certificate]
	for _, e := range b.inputs.entries {
		if e.served == nil {
			continue
		}
		for _, section := range e.served.Listener.TLS {
			key := snapshot.Key{Namespace: e.served.Meta.Namespace, Name: section.Secret}
			if src, known := b.inputs.secrets[key], b.secrets[key]; src != nil && (known == nil || known.src != src) {
				b.secrets[key] = &parsedSecret[*certificate]{src: src}
				states = append(states, b.secrets[key])
			}
		}
	}
	var done sync.WaitGroup
	for part := range slices.Chunk(states, len(states)/runtime.GOMAXPROCS(0)+1) {
		done.Go(func() {
			for _, state := range part {
				state.value, state.err = parseCertificate(state.src)
			}
		})
	}
	done.Wait()
}
