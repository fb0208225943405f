package bgp

import (
	"errors"
	"time"

	"headgate/gateway/bgpconfig"
)

// offer holds the parts of this host's OPEN that are adapted to a router which has refused an earlier one.
type offer struct {
	holdTime time.Duration
	// extended selects the format of RFC 9072, and heardExtended says whether the router's last OPEN had it.
	extended, heardExtended bool
}

// adaptOffer reports whether the next attempt sends another OPEN, which may cure the error. Such an error is not shown as a fault.
func (p *peer) adaptOffer(err error) bool {
	f, is := errors.AsType[*fault](err)
	if !is || p.status().Established {
		return false
	}
	longer := longerHoldTime(p.offer.holdTime)
	switch {
	case f.kind == bgpconfig.WrongHoldTime && p.HoldTimeIsDefault && longer != 0:
		p.log.Info("the router refuses the hold time; offering a longer one", "refused", p.offer.holdTime, "holdTime", longer)
		p.offer.holdTime = longer
		return true
	case f.kind == bgpconfig.ProtocolError && p.offer.extended != p.offer.heardExtended:
		// With extended-optional-parameters, FRR 8.4 reads only the format that it sends, although RFC 9072 requires both.
		p.offer.extended = p.offer.heardExtended
		return true
	}
	return false
}

// longerHoldTime returns what to offer after a router has refused a hold time that the user did not choose, or 0 if nothing is left.
// These are the defaults of MetalLB's native mode and of FRR, so a router that accepted MetalLB accepts one of them.
func longerHoldTime(refused time.Duration) time.Duration {
	for _, next := range []time.Duration{90 * time.Second, 180 * time.Second} {
		if next > refused {
			return next
		}
	}
	return 0
}
