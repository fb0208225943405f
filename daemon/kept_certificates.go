package daemon

import (
	"maps"
	"slices"
	"sync"

	"headgate/gateway/compose"
	"headgate/gateway/luastate"
	"headgate/gateway/model"
	"headgate/sync/nginx/statelog"
)

// keptCertificates describes the certificates that nginx keeps serving while their Secrets are invalid. A build has only their IDs. The
// state log has their contents, also after a restart.
type keptCertificates struct {
	mu               sync.Mutex // guards the cache below
	built, completed *compose.Result
	logRevision      uint64
}

// addTo returns the build with the chains and dates of the kept certificates. They lack their keys, so the result must never be served.
func (k *keptCertificates) addTo(built *compose.Result, log *statelog.Log) *compose.Result {
	k.mu.Lock()
	defer k.mu.Unlock()
	if built == nil || !slices.ContainsFunc(built.Model.Certificates, func(c *model.Certificate) bool { return c.Keep }) {
		k.built, k.completed = nil, nil
		return built
	}
	if revision := log.Revision(); built != k.built || revision != k.logRevision {
		result, m := *built, *built.Model
		m.Certificates = withStoredCertificates(m.Certificates, log)
		result.Model = &m
		k.built, k.completed, k.logRevision = built, &result, revision
	}
	return k.completed
}

func withStoredCertificates(certificates []*model.Certificate, log *statelog.Log) []*model.Certificate {
	positionByKey := map[string]int{}
	for i, c := range certificates {
		if c.Keep {
			positionByKey["cert/"+string(c.ID)] = i
		}
	}
	hashByKey, _ := log.PointersAndSizes()
	maps.DeleteFunc(hashByKey, func(key, _ string) bool {
		_, isKept := positionByKey[key]
		return !isKept
	})
	certificates = slices.Clone(certificates)
	for _, stored := range luastate.Outline(hashByKey, log.Body).Certificates {
		if len(stored.Chain) > 0 {
			certificates[positionByKey["cert/"+string(stored.ID)]] = stored
		}
	}
	return certificates
}
