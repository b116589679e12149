package grants

import (
	"tidemark/events"
	"tidemark/internal/base/lists"
)

const jsAPI = "$JS.API."

// anyStream matches every stream. A wildcard cannot match journals by the prefix of their names.
const anyStream = "*"

// readSubjects returns the subjects that let a user read a stream from any position, and follow it.
func readSubjects(stream string) []string {
	return append(inspectSubjects(stream), followSubjects(stream)...)
}

// followSubjects returns the subjects that let a user consume a stream.
func followSubjects(stream string) []string {
	return []string{
		jsAPI + "CONSUMER.CREATE." + stream + ".>",
		jsAPI + "CONSUMER.INFO." + stream + ".*",
		jsAPI + "CONSUMER.MSG.NEXT." + stream + ".*",
		jsAPI + "CONSUMER.DELETE." + stream + ".*",
		"$JS.ACK." + stream + ".>",
		// Newer servers add their domain and the account.
		"$JS.ACK.*.*." + stream + ".>",
		// In a cluster every reader uses push delivery, and answers flow control.
		"$JS.FC." + stream + ".>",
		"$JS.FC.*.*." + stream + ".>",
	}
}

// inspectSubjects returns the subjects that let a user request a stream's info and single messages.
func inspectSubjects(stream string) []string {
	return []string{
		jsAPI + "STREAM.INFO." + stream,
		// Not DIRECT.GET, whose reply may be empty; see restrictedRead.
		jsAPI + "STREAM.MSG.GET." + stream,
	}
}

// restrictedRead returns the subjects that let an untrusted user read a stream. The user may inspect the stream, have
// its messages pushed to an inbox, and answer flow control.
//
// The user may neither pull nor acknowledge messages. The server can answer both with an empty message, at any reply
// subject that the user names. If the user named the subject of the command that deletes a stream, that empty message
// would delete the stream.
//
// The requests that are granted here are safe, because all their replies are JSON and never empty. Pushed messages are
// safe too: the server pushes only to a subject that has a subscriber without wildcards, and no command of the server
// has such a subscriber.
func restrictedRead(stream string) []string {
	return append(inspectSubjects(stream),
		jsAPI+"CONSUMER.CREATE."+stream+".>",
		jsAPI+"CONSUMER.INFO."+stream+".*",
		jsAPI+"CONSUMER.DELETE."+stream+".*",
		"$JS.FC."+stream+".>",
		"$JS.FC.*.*."+stream+".>", // newer servers add the domain and the account
	)
}

// elections returns the subjects that announce a new leader or the deletion of any stream.
func elections() []string {
	return []string{events.ElectedSubject(anyStream), events.DeletedSubject(anyStream)}
}

// changeSubjects returns the subjects that let a user create, alter, trim and delete a stream.
func changeSubjects(stream string) []string {
	return append(alterSubjects(stream), jsAPI+"STREAM.CREATE."+stream)
}

func alterSubjects(stream string) []string {
	return append(compactSubjects(stream), jsAPI+"STREAM.DELETE."+stream)
}

// compactSubjects returns the subjects that let a user change a stream's limit, and purge it.
func compactSubjects(stream string) []string {
	return []string{jsAPI + "STREAM.UPDATE." + stream, jsAPI + "STREAM.PURGE." + stream}
}

// siteStreams names the streams that every site has.
func siteStreams() []string {
	return lists.Map(events.SiteStreams(), func(s events.Stream) string { return s.Name })
}

// each concatenates the results of f for the streams.
func each(f func(string) []string, streams ...string) []string {
	var all []string
	for _, s := range streams {
		all = append(all, f(s)...)
	}
	return all
}
