package grants

import (
	"slices"

	"tidemark/events"
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Operator returns the grant for all commands: every request, and reading every stream. Only the services record
// changes, so an operator publishes no fact.
func Operator(string) Grant {
	return Grant{
		Name: "operator",
		Publish: slices.Concat(read(anyStream), []string{
			jsAPI + "STREAM.NAMES", jsAPI + "STREAM.LIST", jsAPI + "INFO",
			api.Requests, rpc.PaceSubjects,
		}),
		DenyPublish: []string{api.LogSync, api.PeerJoin},
		Subscribe:   append(elections(), events.HeadsSubject, events.HeartbeatSubjects("*"), events.LifecyclesSubject),
	}
}

// Monitor returns the grant for read-only requests to the services. It includes no JetStream request, because the reply
// could be directed to a journal, whose writer would then stop.
func Monitor(string) Grant {
	return Grant{
		Name:      "monitor",
		Publish:   append(readOnlyRequests(), rpc.PaceSubjects),
		Subscribe: []string{events.HeadsSubject, events.HeartbeatSubjects("*"), events.LifecyclesSubject},
	}
}

// UserSync returns the grant of the process that keeps the users of an external NATS server up to date (package
// usersync). It reads the peers of each pool, and publishes no fact.
func Gate(string) Grant {
	return Grant{
		Name: "gate", Publish: each(restrictedRead, events.StreamPools, events.StreamDirectories),
		Subscribe: []string{events.ElectedSubject(events.StreamPools), events.ElectedSubject(events.StreamDirectories)},
	}
}
