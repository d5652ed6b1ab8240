// Keeps its sessions in memory, and tells each client the name of its task.
const { Server } = require("socket.io");

new Server(8080).on("connection", (socket) => {
  socket.on("who", (answer) => answer(require("os").hostname()));
});
