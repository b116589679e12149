package grants

import (
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Gateway is who serves images beside their guests, or a program with the client library: it finds the owner of a
// directory and has a pipe to it. The owner's end of a pipe is a subject that nobody else is told.
func Gateway(string) Grant {
	return Grant{
		Name: "gateway",
		Publish: []string{
			api.DirectoryResolve, api.DirectoryList, api.HostSubject("*", api.ImageList), rpc.PaceSubjects,
			api.HostSubject("*", api.ClientAttach), api.HostSubject("*", api.ClientPipe+"*"),
		},
	}
}
