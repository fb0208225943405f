package replication

import (
	"bytes"
	"slices"
	"testing"

	"headgate/sync/group"
	"headgate/test/kit/samples"
)

func TestMessagesOfRelease04(t *testing.T) {
	const file = "testdata/0.4/records.txt"
	samples.DecodeExchanges[group.Message[question], group.Message[answer]](t, file)
	found := map[kind]bool{}
	for _, sample := range slices.Concat(samples.Messages(t, file, "request"), samples.Messages(t, file, "response")) {
		_, body, _ := bytes.Cut(sample, []byte("\n"))
		var encoded []byte
		for _, r := range parse(body) {
			found[r.kind] = true
			encoded = r.appendTo(encoded)
		}
		if !bytes.Equal(encoded, body) {
			t.Errorf("the records %q became %q", body, encoded)
		}
	}
	if !found[quota] || !found[rate] || !found[login] {
		t.Errorf("found the kinds %v, want a quota, a rate and a login", found)
	}
}
