// Package testconformance is the official conformance suite of Gateway API as a program, which test/integration/conformance runs. It is
// a module of its own, because the suite needs controller-runtime and gRPC.
package testconformance

import (
	"net/http"
	"slices"
	"sync"
	"testing"

	"sigs.k8s.io/gateway-api/conformance"
	"sigs.k8s.io/gateway-api/conformance/utils/suite"
	"sigs.k8s.io/gateway-api/pkg/features"
)

// TestConformance is stricter than the suite: a skipped test or an unclaimed feature fails it, except those of meshes.
func TestConformance(t *testing.T) {
	options := conformance.DefaultOptions(t)
	options.RestConfig.Wrap(func(next http.RoundTripper) http.RoundTripper { return endpointsFirst{next, options.Clientset} })
	var once sync.Once
	options.Hook = func(result *testing.T, test suite.ConformanceTest, s *suite.ConformanceTestSuite) {
		if result.Skipped() && !slices.Contains(test.Features, features.SupportMesh) {
			t.Errorf("%s was skipped", test.ShortName)
		}
		once.Do(func() {
			for feature := range features.AllFeatures.Difference(features.MeshCoreFeatures).Difference(features.MeshExtendedFeatures) {
				if !s.SupportedFeatures.Has(feature.Name) {
					t.Errorf("status.supportedFeatures of the GatewayClass lacks %s", feature.Name)
				}
			}
		})
	}
	conformance.RunConformanceWithOptions(t, options)
}
