export const dynamic = "force-dynamic";

// An event stream with one event now, and one after `quiet` seconds.
export function GET(request) {
  const quiet = Number(request.nextUrl.searchParams.get("quiet"));
  const stream = new ReadableStream({
    async start(controller) {
      controller.enqueue(new TextEncoder().encode("data: first\n\n"));
      await new Promise((resolve) => setTimeout(resolve, 1000 * quiet));
      controller.enqueue(new TextEncoder().encode("data: last\n\n"));
      controller.close();
    },
  });
  return new Response(stream, { headers: { "Content-Type": "text/event-stream", "Cache-Control": "no-transform" } });
}
