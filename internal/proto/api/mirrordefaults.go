package api

import (
	"tidemark/events"
	"tidemark/internal/proto/rpc"
)

// Requests about the settings that the later directories of a tree start with. They name the tree by its root, and
// change no existing directory.
var (
	MirrorDefaultsSet    = ofSite[MirrorSettings, Nothing]("mirror.defaults-set", rpc.Taken)
	MirrorDefaultsList   = ofSite[PoolFilter, []MirrorSettings]("mirror.defaults-list", rpc.Query, Repeatable|Monitor)
	MirrorDefaultsRemove = ofSite[events.DirectoryName, Nothing]("mirror.defaults-remove", rpc.Taken)
)
