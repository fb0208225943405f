package speaker

import (
	"testing"

	"headgate/vip/served"
)

func (s *site) expectAllFit() {
	s.t.Helper()
	for _, e := range s.edges {
		s.expect(e.poweredOff || !e.tracker.Summary(s.now).Is(served.Unfit), e.name+" is fit")
	}
}

func TestRecreatedKubernetesServiceLeavesTheVIPWithTheHealthyOwner(t *testing.T) {
	for name, fault := range map[string]func(standby *edgeHost){
		"healthy":        func(*edgeHost) {},
		"outdated":       func(e *edgeHost) { e.noAPIServer = true },
		"off":            (*edgeHost).die,
		"reinstalled":    func(e *edgeHost) { e.die(); e.tracker = nil },
		"without daemon": func(e *edgeHost) { e.daemonStoppedAt = e.site.now },
	} {
		t.Run(name+" standby", func(t *testing.T) {
			inEachSite(t, func(s *site, owner, standby *edgeHost) {
				runWithOwner := func() {
					for range 150 {
						s.run(1)
						s.expect(owner.serves(), "the owner keeps the VIP")
					}
					s.expectAllFit()
				}
				fault(standby)
				s.changeCluster()
				runWithOwner()
				s.moves = 0
				for range 2 {
					s.recreateKubernetesService()
					runWithOwner()
				}
				s.expect(s.moves == 0, "nothing moves")
				standby.repair()
				runWithOwner()
				owner.noAPIServer = true
				s.changeCluster()
				s.run(15)
				s.expect(standby.serves() && !owner.serves(), "the hosts still compare their states")
			})
		})
	}
}

func TestHostThatWasOffLearnsTheNewUIDFromItsGroup(t *testing.T) {
	s := newSite(t, 1, 3, newVIP("192.0.2.10")).start()
	absent := s.edges[2]
	absent.die()
	s.recreateKubernetesService()
	s.run(10)
	absent.noAPIServer = true
	absent.boot()
	s.run(10)
	s.expect(s.moves == 0, "nothing moves")
	s.expectAllFit()
}
