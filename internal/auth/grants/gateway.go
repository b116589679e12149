package grants

import (
	"tidemark/internal/proto/api"
	"tidemark/internal/proto/rpc"
)

// Gateway returns the grant of a gateway, or of a program with the client library. It may find the owner of a directory
// and connect to it. The owner's end of a connection is a subject that only this client receives.
func Gateway(string) Grant {
	return Grant{
		Name: "gateway",
		Publish: []string{
			api.DirectoryResolve, api.DirectoryList, api.HostSubject("*", api.ImageList), rpc.PaceSubjects,
			api.HostSubject("*", api.ClientAttach), api.HostSubject("*", api.ClientPipe+"*"),
		},
	}
}
