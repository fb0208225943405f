package main

import (
	"github.com/spf13/cobra"

	"headgate/cmd/headgate/host"
	"headgate/cmd/headgate/workstation"
)

// commands returns all commands, because a Linux machine can be both an edge host and a workstation.
func commands() []*cobra.Command {
	return append(host.Commands(), workstation.Commands(host.Machine{})...)
}
