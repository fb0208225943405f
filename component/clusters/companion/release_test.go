package companion

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"headgate/gateway/snapshot"
	"headgate/test/kit/samples"
)

// Companions stay in the cluster across an upgrade. One that is no longer recognized would keep its NodePorts forever.
func TestCompanionOfReleasesIsRecognized(t *testing.T) {
	samples.ForEachReleaseSince(t, "0.5", func(t *testing.T, release samples.Release) {
		companion := samples.Decode[*corev1.Service](t, samples.File(t, release.Path("companion.json")))
		if got := snapshot.FromService(companion).CompanionOf; got != "distant" {
			t.Errorf("the Service is the companion of %q, want distant", got)
		}
		if !isMarkedUnused(companion, "53/UDP") || isMarkedUnused(companion, "80/TCP") {
			t.Errorf("want only 53/UDP to be unused, got the annotations %v", companion.Annotations)
		}
	})
}
