// Prerendered. Only revalidatePath makes Next.js render the page again.
export default function Price() {
  return <p>{`price ${globalThis.price ?? 1}`}</p>;
}
