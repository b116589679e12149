package state

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/proto/api"
)

// SoftLog is a log that a node may have as a directory's soft master, with the node's report on it.
type SoftLog struct {
	api.SoftLog // empty if the node has none

	DirectoryName    events.DirectoryName
	Running, Replied bool // whether the node runs, and has replied
}

func (l SoftLog) MayHoldWrites() bool { return l.Writes > 0 || l.Unknown }

// SoftLogs returns the possible soft logs of a directory. A retired node's log is abandoned once the node has stopped.
func (s *State) SoftLogs(d *Directory) (all []SoftLog) {
	for _, node := range d.SoftMasters {
		if runs := s.serviceAlive(node, events.ServiceReplayer); runs || !s.Retired[node] {
			all = append(all, SoftLog{SoftLog: api.SoftLog{Directory: d.ID, Node: node}, DirectoryName: d.Name, Running: runs})
		}
	}
	return all
}

// SoftLogsAt returns the possible soft logs of a node.
func (s *State) SoftLogsAt(node string) (all []SoftLog) {
	for _, d := range s.activeDirectories() {
		all = append(all, s.SoftLogs(d)...)
	}
	return slices.DeleteFunc(all, func(l SoftLog) bool { return l.Node != node })
}
