// Package api has the subjects and bodies of the requests that a site serves. Package rpc carries them.
//
// Requests are not stored. One that changes something is answered only after the fact that records it is durable.
package api
