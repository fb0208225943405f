package addr

import (
	"errors"
	"fmt"
	"net/netip"
)

type resolvedAddress struct {
	Address
	linkIndex int
}

func (a resolvedAddress) entry() stateEntry {
	return stateEntry{Interface: a.Interface, Index: a.linkIndex, IP: a.IP, Bits: a.Bits}
}

// addressKey identifies an IP on an interface. It has no prefix length, because the kernel allows an IPv6 address only once per interface.
type addressKey struct {
	linkIndex int
	ip        netip.Addr
}

func (s *Set) resolveAll(desired []Address, existing kernelListing) ([]resolvedAddress, []error) {
	var wanted []resolvedAddress
	var errs []error
	linkCache := map[string]Link{}
	seenBits := map[addressKey]int{}
	for _, a := range desired {
		target, err := s.resolveOne(a, linkCache)
		if err == nil {
			err = s.owned.checkNotForeign(target, existing)
		}
		key := addressKey{linkIndex: target.linkIndex, ip: target.IP}
		if bits, duplicate := seenBits[key]; err == nil && duplicate {
			err = fmt.Errorf("address %s on %s is requested twice (prefix lengths %d and %d): leave one out",
				target.IP, target.Interface, bits, target.Bits)
		}
		if err != nil {
			errs = append(errs, err)
			continue
		}
		seenBits[key] = target.Bits
		wanted = append(wanted, target)
	}
	return wanted, errs
}

func (s *Set) resolveOne(a Address, linkCache map[string]Link) (resolvedAddress, error) {
	a, err := normalize(a)
	if err != nil {
		return resolvedAddress{}, err
	}
	l, known := linkCache[a.Interface]
	if !known {
		if l, err = s.lookUpAndWatchLink(a.Interface); err != nil {
			return resolvedAddress{}, fmt.Errorf("address %s: %w", a.IP, err)
		}
		linkCache[a.Interface] = l
	}
	return resolvedAddress{Address: a, linkIndex: l.Index}, nil
}

func normalize(a Address) (Address, error) {
	a.IP = a.IP.Unmap()
	switch {
	case !a.IP.IsValid():
		return a, errors.New("a requested address has no IP")
	case a.IP.Zone() != "":
		return a, fmt.Errorf("address %s: name the interface separately, and write the address without %%%s", a.IP, a.IP.Zone())
	case a.IP.IsUnspecified() || a.IP.IsMulticast() || a.IP.IsLoopback():
		return a, fmt.Errorf("address %s: a VIP is a unicast address that other hosts can reach", a.IP)
	case a.Bits < 0 || a.Bits > a.IP.BitLen():
		return a, fmt.Errorf("address %s: prefix length %d is invalid: write 1 to %d, or none", a.IP, a.Bits, a.IP.BitLen())
	case a.Lifetime < 0 || a.Lifetime > maxLifetime:
		return a, fmt.Errorf("address %s: lifetime %s must be between 0 and %s", a.IP, a.Lifetime, maxLifetime)
	}
	if a.Bits == 0 {
		a.Bits = a.IP.BitLen()
	}
	return a, nil
}
