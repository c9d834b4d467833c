import { cookies } from "next/headers";

async function greet(form) {
  "use server";
  (await cookies()).set("name", form.get("name"));
}

export default async function Home() {
  const name = (await cookies()).get("name")?.value ?? "stranger";
  return (
    <form action={greet}>
      <h1>{`Hello, ${name}`}</h1>
      <input name="name" />
      <button>Greet</button>
    </form>
  );
}
