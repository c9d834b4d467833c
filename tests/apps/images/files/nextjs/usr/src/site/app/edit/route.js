import { revalidatePath } from "next/cache";

export async function POST(request) {
  globalThis.price = await request.text();
  revalidatePath("/price");
  return new Response("saved");
}
