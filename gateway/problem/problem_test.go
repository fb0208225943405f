package problem

import "testing"

// Text must put "field: " in front of a message, unless the message already begins with the field's name or map key.
func TestTextNamesTheFieldOnce(t *testing.T) {
	const annotation = "metadata.annotations[example.io/auth]"
	for _, c := range []struct{ field, message, wantPrefix string }{
		{"", "there is no rule", ""},
		{annotation, "annotation example.io/auth: the URL is invalid", ""},
		{annotation, "annotation example.io/auth has no effect", ""},
		{annotation, `annotation "example.io/auth" is unknown`, ""},
		{annotation, "annotation example.io/auth-url is missing", annotation + ": "},
		{annotation, "the URL is invalid", annotation + ": "},
		{"data[use-gzip]", "use-gzip has no effect", ""},
		{"data[80]", "the Service has no port 80", "data[80]: "},
		{"spec.rules[0].host", "spec.rules[0].host: write a DNS name", ""},
		{"spec.rules[0]", "0 is not a weight", "spec.rules[0]: "},
		{"spec", "write spec.rules", "spec: "},
	} {
		if got, want := Text(c.field, c.message), c.wantPrefix+c.message; got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
