package foreign

import (
	"encoding/json"
	"testing"
)

// Users have copied fingerprints into headgate.yaml, and another value would close their routes. These are from release 1.1.
func TestFingerprintsOfThePreviousRelease(t *testing.T) {
	const manifests = `[
		{"apiVersion": "traefik.io/v1alpha1", "kind": "Middleware", "metadata": {"namespace": "shop", "name": "staff"},
		 "spec": {"forwardAuth": {"trustForwardHeader": true, "address": "http://login/?a=<1>&b=2", "authResponseHeaders": []}}},
		{"apiVersion": "gateway.envoyproxy.io/v1alpha1", "kind": "SecurityPolicy", "metadata": {"namespace": "shop", "name": "office"},
		 "spec": {"targetRefs": [{"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "name": "web"}],
		  "authorization": {"rules": [{"principal": {"clientCIDRs": ["10.0.0.0/8"]}, "action": "Allow"}], "defaultAction": "Deny"}}}]`
	var decoded []map[string]any
	if err := json.Unmarshal([]byte(manifests), &decoded); err != nil {
		t.Fatal(err)
	}
	objects := NewObjects(ReadSnapshot(decoded))
	for object, want := range map[string]string{
		"Middleware/shop/staff":      "f0887e7b05588c91",
		"SecurityPolicy/shop/office": "ff20048f02f0f5a4",
	} {
		if got := objects.Fingerprint(object); got != want {
			t.Errorf("%s has the fingerprint %s, want %s", object, got, want)
		}
	}
}
