package diff

import (
	"encoding/json"
	"reflect"
	"testing"

	"headgate/config"
	"headgate/sync/assemble/routing"
)

// The daemon sends the options with which it builds routes to `headgate diff` as JSON. The options must survive the round trip. The
// `headgate diff` of the first release must also still find the field IngressClass at the top level of that JSON.
func TestOptionsSurviveJSON(t *testing.T) {
	c := config.Default()
	c.ACME.Email, c.ACME.Domains = "ops@example.com", []string{"example.com"}
	want := Options{routing.BuildOptions(c)}
	text, err := json.Marshal(want)
	if err != nil {
		t.Fatal(err)
	}
	var got Options
	want.ProfileName = nil // a function, which is not sent
	if err := json.Unmarshal(text, &got); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	var firstRelease struct{ IngressClass string }
	if err := json.Unmarshal(text, &firstRelease); err != nil || firstRelease.IngressClass != "headgate" {
		t.Errorf("the first release reads %+v, %v", firstRelease, err)
	}
}
