package grants

import "tidemark/events"

const jsAPI = "$JS.API."

// anyStream matches every stream. A wildcard cannot match journals by the prefix of their names.
const anyStream = "*"

// read lets a user read a stream from any position, and follow it.
func read(stream string) []string {
	return append(inspect(stream), follow(stream)...)
}

// follow lets a user have the server deliver a stream.
func follow(stream string) []string {
	return []string{
		jsAPI + "CONSUMER.CREATE." + stream + ".>",
		jsAPI + "CONSUMER.INFO." + stream + ".*",
		jsAPI + "CONSUMER.MSG.NEXT." + stream + ".*",
		jsAPI + "CONSUMER.DELETE." + stream + ".*",
		"$JS.ACK." + stream + ".>",
		// The form that a later server uses, with its domain and the account.
		"$JS.ACK.*.*." + stream + ".>",
		// In a cluster every reader uses push delivery, and answers flow control.
		"$JS.FC." + stream + ".>",
		"$JS.FC.*.*." + stream + ".>",
	}
}

// inspect lets a user request a stream's info and single messages.
func inspect(stream string) []string {
	return []string{
		jsAPI + "STREAM.INFO." + stream,
		// Not DIRECT.GET, whose reply may be empty; see restrictedRead.
		jsAPI + "STREAM.MSG.GET." + stream,
	}
}

// restrictedRead lets an untrusted user have a stream pushed to its inbox, and answer flow control. It may neither pull
// nor acknowledge. The server answers both with empty messages, to any reply subject that the user names, and an empty
// message at the right subject deletes a stream. All replies to the requests granted here are JSON. A push delivery
// goes only to a subject with a subscriber to exactly that subject, which no command of the server has.
func restrictedRead(stream string) []string {
	return append(inspect(stream),
		jsAPI+"CONSUMER.CREATE."+stream+".>",
		jsAPI+"CONSUMER.INFO."+stream+".*",
		jsAPI+"CONSUMER.DELETE."+stream+".*",
		"$JS.FC."+stream+".>",
		"$JS.FC.*.*."+stream+".>", // with the domain and the account, for a later server
	)
}

// elections returns the subjects that announce a new leader or the deletion of any stream.
func elections() []string {
	return []string{events.ElectedSubject(anyStream), events.DeletedSubject(anyStream)}
}

// change lets a user create, alter, trim and delete a stream.
func change(stream string) []string {
	return append(alter(stream), jsAPI+"STREAM.CREATE."+stream)
}

func alter(stream string) []string {
	return []string{
		jsAPI + "STREAM.UPDATE." + stream,
		jsAPI + "STREAM.PURGE." + stream,
		jsAPI + "STREAM.DELETE." + stream,
	}
}

// siteStreams names the streams that every site has.
func siteStreams() []string {
	var names []string
	for _, s := range events.SiteStreams() {
		names = append(names, s.Name)
	}
	return names
}

// each concatenates the results of f for the streams.
func each(f func(string) []string, streams ...string) []string {
	var all []string
	for _, s := range streams {
		all = append(all, f(s)...)
	}
	return all
}
