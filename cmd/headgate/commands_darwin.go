package main

import (
	"github.com/spf13/cobra"

	"headgate/cmd/headgate/workstation"
)

// commands returns only the workstation commands. cli.NewRoot adds a stub for each of the others.
func commands() []*cobra.Command { return workstation.Commands(workstation.ClientOnly{}) }
