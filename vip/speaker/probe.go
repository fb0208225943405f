package speaker

import (
	"cmp"
	"context"
	"net"
	"sync"
	"time"
)

// probe is a request to find out, with ARP or NDP, whether any machine on the network already uses the addresses of a virtual IP (VIP).
type probe struct {
	token     uint64 // matches the result to this probe
	vip       uint32
	addresses []Address
	timeout   time.Duration // 0 means probeTimeout
}

type probeResponse struct {
	address  Address
	hardware net.HardwareAddr
}

// probeResult collects the responses to a probe. If one address fails, it still has the responses for the other addresses.
type probeResult struct {
	token     uint64
	vip       uint32
	responses []probeResponse
	err       error
	failed    []Address // the addresses that could not be probed
}

// probeTimeout is only a safeguard. A probe without any response normally ends after 40 ms.
const probeTimeout = time.Second

// checkTimeout ends the probe before an announcement. A partition that heals during that time goes unnoticed, so it is only a little longer
// than a response takes on a LAN.
const checkTimeout = 2 * time.Millisecond

func (p probe) run(ctx context.Context, wire Wire) probeResult {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(p.timeout, probeTimeout))
	defer cancel()
	result := probeResult{token: p.token, vip: p.vip}
	var lock sync.Mutex // guards result
	var wg sync.WaitGroup
	for _, address := range p.addresses {
		wg.Go(func() {
			hardware, responded, err := wire.Probe(ctx, address)
			lock.Lock()
			defer lock.Unlock()
			if err != nil {
				result.err = err
				result.failed = append(result.failed, address)
			}
			if responded {
				result.responses = append(result.responses, probeResponse{address, hardware})
			}
		})
	}
	wg.Wait()
	return result
}
