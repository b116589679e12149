package main

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"tidemark/e2e/sim/world"
)

func (p *player) addInbox([]string) (err error) {
	if p.inbox, err = p.world.AddInbox(); err == nil {
		p.variables["notify"], p.variables["heartbeat"] = p.inbox.NotifyURL, p.inbox.HeartbeatURL
	}
	return err
}

// received makes what has arrived since the last such step the output of a command, and checks its number.
func (p *player) received(args []string) error {
	if p.inbox == nil {
		return errors.New("the step inbox must come first")
	}
	list := map[string]*[]string{"messages": &p.inbox.Messages, "heartbeats": &p.inbox.Heartbeats}[args[0]]
	if list == nil {
		return errors.New("the inbox has messages and heartbeats")
	}
	arrived := *list
	*list, p.last = nil, &world.Process{}
	p.last.Stdout.WriteString(strings.Join(arrived, ""))
	if len(args) > 1 && args[1] != strconv.Itoa(len(arrived)) {
		return unmet(fmt.Errorf("%d %s have arrived:\n%s", len(arrived), args[0], &p.last.Stdout))
	}
	return nil
}
