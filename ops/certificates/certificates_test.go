package certificates

import (
	"testing"
	"time"

	"headgate/gateway/model"
)

func TestACertificateExpiresSoonInTheLastSixthOfItsLifetime(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Now()
	for _, c := range []struct {
		lifetime, left time.Duration
		want           bool
	}{
		{365 * day, 20 * day, true}, {365 * day, 40 * day, false}, {160 * time.Hour, 5 * day, false}, {160 * time.Hour, day, true},
	} {
		use := Use{certificate: &model.Certificate{ID: "shop/tls", NotBefore: now.Add(c.left - c.lifetime), NotAfter: now.Add(c.left)}}
		if got := use.Describe(nil, now).ExpiresSoon; got != c.want {
			t.Errorf("with %s of %s left: %t", c.left, c.lifetime, got)
		}
	}
	if notIssued := (Use{certificate: &model.Certificate{ID: "@acme/shop.test"}}); notIssued.Describe(nil, now).ExpiresSoon {
		t.Error("a certificate that does not exist yet expires soon")
	}
}
