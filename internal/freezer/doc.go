// Package freezer runs the freeze and thaw hooks of one host. [Server] is the privileged process that does so, and [At]
// is how a gateway or a node on that host asks it. A request has only the names of images and the caller's data folder.
//
// # A freeze
//
// One connection to the server's socket is one freeze. Its messages are lines of JSON.
//
//	caller                 server
//	request          ──►   runs each hook with "freeze", in the order of their names
//	                 ◄──   frozen
//	end of input     ──►   runs each hook with "thaw", in reverse order
//	                 ◄──   the result
//
// A caller asks for the thaw by closing its direction of the connection, so its death asks for it too.
//
// A hook prints the images that it has frozen. At the thaw it prints those that were still frozen. A freeze has held if
// some hook has printed each image, and each hook has printed its images both times.
//
// # The state folder
//
//	lock                 locked while the server runs
//	freeze-N/request     exists from before the first hook until the last thaw has succeeded
//	freeze-N/hooks/NAME  the working folder of a hook that has been started, and so must be thawed
//	freeze-N/freezing    locked by the freezing hooks and their children; removed when all hooks have succeeded
//
// # When a step fails
//
//   - A hook fails: no later one is started. It and the earlier ones are thawed.
//   - The caller ends the freeze early, or it lasts too long: a hook that still runs is killed, and the thaw begins.
//   - A process of a hook survives that, as it does inside the kernel's freeze: it has the lock. The thaw is repeated
//     until one has begun after the lock was free. The attempts are at most 4 s apart.
//   - A thaw fails: it is repeated until it succeeds. The images get no other freeze meanwhile, which it might undo.
//   - A thaw hangs: the other hooks do not wait for it.
//   - The server dies: the next one thaws what the state folder lists.
package freezer
