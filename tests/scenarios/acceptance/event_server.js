// A server of numbered events, one every 5 ms, that resumes after Last-Event-ID. Usage: node event_server.js PORT
const http = require("node:http");

http.createServer((request, response) => {
  let number = Number(request.headers["last-event-id"] ?? 0);
  response.writeHead(200, { "Content-Type": "text/event-stream", "X-Accel-Buffering": "no" });
  response.write("retry: 100\n\n");
  const timer = setInterval(() => {
    number += 1;
    response.write(`id: ${number}\ndata: {"n":\ndata: ${number}}\n\n`);
    // Many servers end each response after a while.
    if (number % 100 === 0) {
      clearInterval(timer);
      response.end();
    }
  }, 5);
  response.on("close", () => clearInterval(timer));
}).listen(Number(process.argv[2]), "127.0.0.1");
