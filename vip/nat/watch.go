package nat

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"golang.org/x/sys/unix"

	"headgate/vip/nfnetlink"
)

// Watch calls changed once it listens, and after transactions on any nftables table, ours included. One call may stand for many of them. It
// returns nil when ctx ends.
func Watch(ctx context.Context, changed func()) error {
	s, err := nfnetlink.Open()
	if err != nil {
		return err
	}
	defer s.Close()
	const bufferBytes, batch = 1 << 16, 1000
	err = s.Subscribe(1<<(unix.NFNLGRP_NFTABLES-1), onlyGenerations(), bufferBytes)
	for err == nil || errors.Is(err, unix.ENOBUFS) {
		changed()
		if err = s.Wait(ctx); err == nil {
			err = s.Drain(batch, func(nfnetlink.Message) {})
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("watch nftables: %w", err)
}

// onlyGenerations is a filter that passes the message that ends a transaction, and drops those about its rules and elements.
func onlyGenerations() []unix.SockFilter {
	const typeAt = 4 // in a struct nlmsghdr, in the host's byte order; the filter reads the network's
	kind := binary.BigEndian.Uint16(binary.NativeEndian.AppendUint16(nil, unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWGEN))
	return []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_ABS, K: typeAt},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: uint32(kind), Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: math.MaxUint32},
		{Code: unix.BPF_RET | unix.BPF_K},
	}
}
