package speaker

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// CheckSuccessors returns an error that names the hosts if Drain would now hand a VIP to a host with a worse grade than this one.
func (s *Speaker) CheckSuccessors(ctx context.Context) error {
	return s.runInLoop(ctx, s.machine.checkSuccessors)
}

// Only grades count. Releases and configurations differ during every rolling upgrade, which must be able to drain.
func (m *machine) checkSuccessors(now time.Time) error {
	for _, vip := range m.vipStates {
		// A VIP leaves a host whose proxy cannot serve with or without a drain.
		if vip.state != Active || vip.Independent || !m.proxyHealthFor(vip).Ready {
			continue
		}
		var worse []string
		hasFitSuccessor := false
		for _, c := range m.candidates(vip, now) {
			peer := m.members[c.Host]
			switch {
			case peer == nil, !c.Ready, c.Draining:
			case peer.grade.Grade.Level() > m.grade.Grade.Level():
				worse = append(worse, fmt.Sprintf("%s is %s", peer.host, peer.grade))
			default:
				hasFitSuccessor = true
			}
		}
		if len(worse) > 0 && !hasFitSuccessor {
			slices.Sort(worse)
			return fmt.Errorf("every host that could take %s has a worse grade than this one (%s)", vip.Name, strings.Join(worse, "; "))
		}
	}
	return nil
}
